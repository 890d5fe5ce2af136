#!/bin/sh
# Rotates a secret of a release while it serves. If it is interrupted, repeat it with the same arguments.
# New values go into secrets that no manifest lists, so that no upgrade, rollback or sync reverts them.
set -eu
umask 077

USAGE="Usage: helm/rotate-secrets.sh NAMESPACE RELEASE root-keys [--finish]
       helm/rotate-secrets.sh NAMESPACE RELEASE cluster-key NEW_FILE [--leaked]
       helm/rotate-secrets.sh NAMESPACE RELEASE ca CERTIFICATE_FILE [--finish]"
WAIT_SECONDS=600
AGAIN="Run this command again to continue."

fail() {
    echo "$*" >&2
    exit 1
}

kube() {
    kubectl --namespace "$namespace" "$@"
}

encode() {
    base64 | tr -d '\n'
}

selector() {
    echo "--selector=app.kubernetes.io/instance=$release,app.kubernetes.io/component in ($1)"
}

# Print a field of each running pod. Call with the components and the field.
list_pods() {
    kube get pods "$(selector "$1")" --field-selector=status.phase=Running \
        --output="jsonpath={range .items[*]}{$2}{'\n'}{end}"
}

# Print a value as base64, or nothing if the secret does not exist. Call with the secret and the key.
read_secret() {
    kube get secret "$1" --ignore-not-found --output="go-template={{index .data \"$2\"}}"
}

# The values go through a pipe, because other users can see arguments.
save() {
    printf '{"apiVersion": "v1", "kind": "Secret", "data": {%s}, "metadata": {"name": "%s",
        "labels": {"app.kubernetes.io/instance": "%s"},
        "annotations": {"argocd.argoproj.io/sync-options": "Prune=false,Delete=false",
            "argocd.argoproj.io/compare-options": "IgnoreExtraneous"}}}' "$2" "$1" "$release" |
        kube apply --server-side --force-conflicts --field-manager=ostraka-rotate --filename=- >&2
}

# Wait until all pods see a value. Call with the components, the mounted file and its content as base64.
await_file() {
    deadline=$(($(date +%s) + WAIT_SECONDS)) reported=''
    while :; do
        pods=$(list_pods "$1" .metadata.name) lacking=''
        for one in $pods; do
            case $1 in etcd) container=member ;; *) container='' ;; esac # etcd's image has no tools
            found=$(kube exec "$one" --container="$container" -- base64 -w0 "$2" 2>/dev/null) || found=''
            [ "$found" = "$3" ] || lacking="$lacking $one"
        done
        [ -n "$lacking" ] || return 0
        [ "$(date +%s)" -lt "$deadline" ] || fail "These pods do not have the new $2:$lacking. $AGAIN"
        [ "$lacking" = "$reported" ] || echo "waiting for $2 in$lacking" >&2
        reported=$lacking
        refresh_mounts "$1"
        sleep 2
    done
}

# A kubelet updates mounts about once a minute, or as soon as the pod changes.
refresh_mounts() {
    kube annotate pods "$(selector "$1")" --overwrite "ostraka/refreshed=$(date +%s)" >/dev/null ||
        echo "The pods will see the change within about a minute." >&2
}

# Call with the access key and the secret key.
save_root_keys() {
    case :$1:$2: in *::*) fail "The store did not print root's keys. $AGAIN" ;; esac
    access_key=$(printf %s "$1" | encode)
    data="\"access-key\": \"$access_key\", \"secret-key\": \"$(printf %s "$2" | encode)\""
    save "$name-rotated-root" "$data"
    # Clients may read the generated secret. If a manifest has listed it, a change could fail a rollback.
    generated=$(kube get secrets "$(selector credentials),app.kubernetes.io/managed-by!=Helm" \
        --field-selector="metadata.name=$name-root" --output=name)
    [ -z "$generated" ] || save "$name-root" "$data"
    await_file store,gateway,keeper /etc/ostraka/rotated/access-key "$access_key"
    kube delete pods "$(selector cosi)" >/dev/null # the driver reads the keys only when it starts
    echo "Root's new keys are in the secret $name-rotated-root."
}

rotate_root_keys() {
    keys=$(kube exec "$workload" --container="$front" -- ostraka admin secrets rotate-root-keys ${directory:+"$directory"} "$@")
    save_root_keys "$(printf %s "$keys" | cut -d'"' -f4)" "$(printf %s "$keys" | cut -d'"' -f8)"
}

# Run rotate-cluster-key with the key on standard input. Without one, print the key that it exports.
run_key_command() {
    # shellcheck disable=SC2016
    kube exec --stdin "$workload" --container="$front" -- sh -ec '
        temporary=$(mktemp -d -p /dev/shm)
        trap "rm -r $temporary" EXIT
        cd "$temporary"
        key=$(cat)
        if [ -n "$key" ]; then printf %s "$key" >"./$0"; "$@"; exit; fi
        messages=$("$@" 2>&1) || { echo "$messages" >&2; exit 1; }
        cat "./$0"' "${file##*/}" \
        ostraka admin secrets rotate-cluster-key --export="${file##*/}" ${directory:+"$directory"} "$@"
}

rotate_cluster_key() {
    if [ ! -e "$file" ]; then
        partial=$(mktemp -- "$file.XXXXXX")
        trap 'rm -f -- "$partial"' EXIT
        run_key_command --export-only "$@" </dev/null >"$partial"
        mv -- "$partial" "$file"
    fi
    grep -q '^ostraka-cluster-keys' <"$file" || fail "$file exists, but is not an exported key. Name a new file."
    sync -- "$file" "$(dirname -- "$file")"
    # The store confirms that the file is complete and belongs to its latest rotation.
    run_key_command --export-only "$@" <"$file" >/dev/null
    echo "The new cluster key is in $file. Keep that file safe, outside Kubernetes."
    save "$name-rotated-key" "\"cluster.key\": \"$(encode <"$file")\""
    refresh_mounts store,node,gateway,keeper
    result=$(run_key_command "$@" <"$file")
    printf '%s\n' "$result" | grep -v "^root's "
    case $result in *"root's access key"*)
        save_root_keys "$(printf %s "$result" | sed -n "s/^root's access key  //p")" \
            "$(printf %s "$result" | sed -n "s/^root's secret key  //p")"
        ;;
    esac
}

# Call a function with the secret, the components and the directory of each mount of internal TLS files.
for_each_mount() {
    for mount in etcd:tls:/etc/etcd/tls node,gateway,keeper:etcd-tls:/etc/ostraka/etcd \
        node,gateway,keeper:node-ca:/etc/ostraka/node-ca \
        node:node-tls:/etc/ostraka/node-tls keeper:writer-tls:/etc/ostraka/writer-tls; do
        volume=$(echo "$mount" | cut -d: -f2)
        case $volume in node-tls | writer-tls) field=secret.secretName ;; *) field='projected.sources[0].secret.name' ;; esac
        secrets=$(list_pods "${mount%%:*}" ".spec.volumes[?(@.name=='$volume')].$field")
        for secret in $(echo "$secrets" | sort -u); do
            has_tls=true
            [ "$volume" != tls ] || has_etcd_tls=true
            "$1" "$secret" "${mount%%:*}" "${mount##*:}"
        done
    done
}

mounts_ca() {
    [ "$field" != secret.secretName ]
}

# Print the name and key of each certificate. They stay the same when cert-manager issues a CA again.
identify_cas() {
    awk -v reader='openssl x509 -noout -subject -pubkey' \
        '/BEGIN CERTIFICATE/, /END CERTIFICATE/ { print | reader } /END CERTIFICATE/ { close(reader) }'
}

has_other_ca() {
    mounts_ca && [ "$(read_secret "$1" ca.crt | base64 -d | identify_cas)" != "$(identify_cas <"$file")" ]
}

find_old_ca() {
    if has_other_ca "$1"; then has_old_ca=true; fi
}

trust_both_cas() {
    mounts_ca || return 0
    trusted=$(read_secret "$1-both-cas" ca.crt)
    [ -n "$trusted" ] || trusted=$(read_secret "$1" ca.crt)
    [ -n "$trusted" ] || fail "The secret $1 does not exist. Restore it first."
    pem=$(printf %s "$trusted" | base64 -d)
    case $pem in *"$new_ca"*) ;; *) trusted=$(printf '%s\n' "$pem" "$new_ca" | encode) ;; esac
    save "$1-both-cas" "\"ca.crt\": \"$trusted\""
    await_file "$2" "$3/ca.crt" "$trusted"
}

require_new_certificate() {
    certificate=$(read_secret "$1" tls.crt)
    printf %s "$certificate" | base64 -d >"$chain"
    openssl verify -partial_chain -trusted "$file" -untrusted "$chain" "$chain" >/dev/null ||
        fail "The certificate in the secret $1 is not from the new CA. Replace it first."
    if has_other_ca "$1"; then
        fail "ca.crt in the secret $1 differs from $file. Replace it first."
    fi
    [ "$volume" = node-ca ] || await_file "$2" "$3/tls.crt" "$certificate"
}

drop_old_ca() {
    mounts_ca || return 0
    trusted=$(read_secret "$1" ca.crt)
    kube delete secret "$1-both-cas" --ignore-not-found >&2
    await_file "$2" "$3/ca.crt" "$trusted"
}

rotate_ca() {
    new_ca=$(cat -- "$file") has_tls='' has_etcd_tls='' has_old_ca=''
    case $new_ca in *"PRIVATE KEY"*) fail "$file contains a private key. Give only the CA's certificate." ;; esac
    openssl x509 -noout -in "$file" || fail "$file is not a certificate in PEM format."
    openssl x509 -noout -purpose -in "$file" | grep -q 'SSL server CA : Yes' ||
        fail "$file is not a CA's certificate. Give the certificate of the CA that issued it."
    for_each_mount find_old_ca
    [ -n "$has_tls" ] || fail "The release $release has no internal CA, because it uses neither etcd.tls nor node.tls."
    if [ $# = 0 ]; then
        [ -n "$has_old_ca" ] ||
            fail "The secrets already have the CA in $file. Give the new CA, or add --finish if this is the new one."
        for_each_mount trust_both_cas
        outcome="All pods trust both CAs. Replace the certificates, and then run this command with --finish."
    else
        chain=$(mktemp)
        trap 'rm -f "$chain"' EXIT
        for_each_mount require_new_certificate
        for_each_mount drop_old_ca
        outcome="All pods trust only the new CA."
    fi
    # etcd reads its CAs only when it starts. No member may stop while another one is down.
    if [ -n "$has_etcd_tls" ]; then
        kube rollout status "statefulset/$name-etcd" --timeout="${WAIT_SECONDS}s" >&2
        kube rollout restart "statefulset/$name-etcd" >&2
        kube rollout status "statefulset/$name-etcd" --timeout="${WAIT_SECONDS}s" >&2
    fi
    echo "$outcome"
}

namespace=${1-} release=${2-} file=${4-}
case $#:${3-}:${4-}:${5-} in
3:root-keys:: | 4:root-keys:--finish:) rotate=rotate_root_keys && shift 3 ;;
4:cluster-key:[!-]*: | 5:cluster-key:[!-]*:--leaked) rotate=rotate_cluster_key && shift 4 ;;
4:ca:[!-]*: | 5:ca:[!-]*:--finish) rotate=rotate_ca && shift 4 ;;
*) fail "$USAGE" ;;
esac

workload=$(kube get statefulsets,deployments "$(selector store,gateway)" --output=name)
[ -n "$workload" ] || fail "The namespace $namespace has no release $release."
front=${workload##*-} name=${workload#*/} directory=''
name=${name%-*}
[ "$front" = gateway ] || directory=--dir=/var/lib/ostraka
volumes=$(list_pods store,node,gateway,keeper '.spec.volumes[*].name')
if echo "$volumes" | grep -qv rotated-secrets; then
    fail "The pods of $release are not running, or are from an earlier chart. Upgrade, and wait for the rollout."
fi
"$rotate" "$@"
