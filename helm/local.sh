#!/bin/sh
# Tries the chart on the local cluster of kubectl's current context, without a registry.
#
#   helm/local.sh install [HELM OPTIONS]   build the image, load it and install the release
#   eval "$(helm/local.sh env)"            set the AWS CLI's variables
#
# With IMAGE=NAME:TAG, `install` uses an image that the cluster's machines already have.
set -eu
cd "$(dirname "$0")/.."

fail() {
    echo "$*" >&2
    exit 1
}

require() {
    for program; do
        command -v "$program" >/dev/null || fail "$program is not in PATH. Install it and try again."
    done
}

# Print the program that manages the cluster. k3s names its context `default`, as do remote clusters.
find_manager() {
    case $1 in
    kind-*) echo kind ;;
    k3d-*) echo k3d ;;
    minikube) echo minikube ;;
    *)
        server=$(kubectl config view --minify -o 'jsonpath={.clusters[0].cluster.server}')
        [ "$1 $server" = "default https://127.0.0.1:6443" ] ||
            fail "The context $1 is not a local kind, k3d, k3s or minikube cluster. Switch to one," \
                "or load an image into this cluster and set IMAGE=NAME:TAG."
        echo k3s
        ;;
    esac
}

build_and_load() {
    manager=$(find_manager "$context")
    require docker "$manager"
    docker build --tag localhost/ostraka:latest .
    # The tag follows the contents, so that a changed image restarts the pod.
    id=$(docker image inspect --format '{{.Id}}' localhost/ostraka:latest)
    IMAGE=localhost/ostraka:$(printf %.12s "${id#sha256:}")
    docker tag localhost/ostraka:latest "$IMAGE"
    case $manager in
    kind) kind load docker-image --name "${context#kind-}" "$IMAGE" ;;
    k3d) k3d image import --cluster "${context#k3d-}" "$IMAGE" ;;
    minikube) minikube image load "$IMAGE" ;;
    k3s) docker save "$IMAGE" | sudo "$(command -v k3s)" ctr images import - ;;
    esac
}

read_root() {
    kubectl --namespace clay get secret pots-ostraka-root -o "go-template={{index .data \"$1\" | base64decode}}"
}

quote() {
    printf "'%s'" "$(printf %s "$1" | sed "s/'/'\\\\''/g")"
}

case ${1:-} in
install)
    shift
    require kubectl helm
    context=$(kubectl config current-context)
    [ -n "${IMAGE:-}" ] || build_and_load
    case ${IMAGE##*/} in
    *:*) ;;
    *) fail "IMAGE is $IMAGE, which has no tag. Give it as NAME:TAG." ;;
    esac
    helm upgrade --install pots helm/ostraka --kube-context "$context" --namespace clay --create-namespace \
        --values helm/ostraka/values-local.yaml --wait --timeout 10m \
        --set-string "image.repository=${IMAGE%:*},image.tag=${IMAGE##*:}" "$@"
    ;;
env)
    access_key=$(read_root access-key)
    secret_key=$(read_root secret-key)
    printf '%s\n' "unset AWS_SESSION_TOKEN AWS_ENDPOINT_URL_S3;" \
        "export AWS_ACCESS_KEY_ID=$(quote "$access_key") AWS_SECRET_ACCESS_KEY=$(quote "$secret_key");" \
        "export AWS_ENDPOINT_URL=http://127.0.0.1:9000 AWS_DEFAULT_REGION=us-east-1 AWS_REGION=us-east-1"
    ;;
*) fail "Usage: helm/local.sh install [HELM OPTIONS], or helm/local.sh env" ;;
esac
