#!/bin/sh
# Restores the cluster key and root credentials of a release in mode `cluster` from a pod
# that has been running since before they were deleted. A cluster key that exists is never replaced.
#
#   helm/restore-secrets.sh NAMESPACE RELEASE
set -eu

fail() {
    echo "$*" >&2
    exit 1
}

[ $# = 2 ] || fail "Usage: helm/restore-secrets.sh NAMESPACE RELEASE"
namespace=$1 release=$2

kube() {
    kubectl --namespace "$namespace" "$@"
}

# Print the output of a command in the pod as base64. Call with a description and the command.
read_pod() {
    value=$(kube exec "$pod" -- sh -c "$2 | base64 -w0")
    [ -n "$value" ] || fail "The pod $pod does not have $1. Restore the secrets from your copy."
    printf %s "$value"
}

# The values go through a pipe, because other users can see arguments.
save() {
    printf '{"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "%s", "labels": {%s}}, "data": {%s}}' \
        "$1" "\"app.kubernetes.io/instance\": \"$release\"" "$2" |
        kube apply --server-side --force-conflicts --field-manager=ostraka-restore --filename=-
}

# The oldest pod cannot have started with root credentials that were generated after the deletion.
pod=$(kube get pods --sort-by=.metadata.creationTimestamp --field-selector=status.phase=Running \
    --selector="app.kubernetes.io/instance=$release,app.kubernetes.io/component in (gateway,keeper)" \
    --output='jsonpath={.items[*].metadata.name}')
pod=${pod%% *}
[ -n "$pod" ] || fail "No gateway or keeper of the release $release runs in the namespace $namespace." \
    "Restore the secrets from your copy."
key_secret=$(kube get pod "$pod" --output='jsonpath={.spec.volumes[?(@.name=="cluster-key")].secret.secretName}')
root_secret=$(kube get pod "$pod" \
    --output='jsonpath={.spec.containers[0].env[?(@.name=="OSTRAKA_ROOT_ACCESS_KEY")].valueFrom.secretKeyRef.name}')

access_key=$(read_pod "root's access key" '(cat "$POD_ROTATED_SECRETS/access-key" 2>/dev/null || printf %s "$OSTRAKA_ROOT_ACCESS_KEY")')
secret_key=$(read_pod "root's secret key" '(cat "$POD_ROTATED_SECRETS/secret-key" 2>/dev/null || printf %s "$OSTRAKA_ROOT_SECRET_KEY")')
cluster_key=$(read_pod "the cluster key" 'cat /etc/ostraka/key/cluster.key')
saved_key=$(kube get secret "$key_secret" --ignore-not-found --output='jsonpath={.data.cluster\.key}')
[ "${saved_key:-$cluster_key}" = "$cluster_key" ] ||
    fail "The secret $key_secret and the pod $pod have different cluster keys. Nothing was changed."

# Root comes first, because new pods start as soon as they have the cluster key.
save "$root_secret" "\"access-key\": \"$access_key\", \"secret-key\": \"$secret_key\""
[ -n "$saved_key" ] || save "$key_secret" "\"cluster.key\": \"$cluster_key\""

# Unlike the original secrets, a rotated one disappears from running pods when it is deleted.
check='for kind in node account; do timeout 60 ostraka admin $kind list 2>&1 || exit; done'
if responses=$(kube exec "$pod" -- sh -c "$check"); then
    exit 0
fi
case $responses in
*"cluster key does not match"*) lost=rotated-key ;;
*InvalidAccessKeyId*) lost=rotated-root ;;
*) fail "The secrets were restored, but the store did not confirm that it accepts them." \
    "Run this script again when the store responds." ;;
esac
fail "The store rejects the restored keys. If you have rotated them, also restore the secret …-$lost:" \
    "see \"Rotate the secrets\" in ops/docs/kubernetes.md."
