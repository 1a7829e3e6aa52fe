#!/bin/sh
# Builds WebAssembly replacements for the Kubernetes conformance test images, as an archive for `coracle image load`:
#     images.sh ARCHIVE IMAGE…
# Each IMAGE is a full reference, as printed by `e2e.test --list-images`. Images with no replacement are skipped.
set -eu
[ $# -ge 2 ] || { echo "usage: images.sh ARCHIVE IMAGE…" >&2; exit 2; }
case $1 in /*) archive=$1 ;; *) archive=$PWD/$1 ;; esac
shift
cd "$(dirname "$0")"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p "$work/layout/blobs/sha256"

blob() { # file, media type, annotations; prints its descriptor
    digest=$(sha256sum < "$1" | cut -d' ' -f1)
    cp "$1" "$work/layout/blobs/sha256/$digest"
    echo "{\"mediaType\":\"$2\",\"digest\":\"sha256:$digest\",\"size\":$(wc -c < "$1"),\"annotations\":{$3}}"
}

module() { # file, path in the image
    blob "$1" application/wasm "${2:+\"org.opencontainers.image.title\":\"$2\"}"
}

files() { # directory
    tar -C "$1" --sort=name --owner=0 --group=0 --numeric-owner --mtime=@0 -cf "$1.tar" .
    blob "$1.tar" application/vnd.oci.image.layer.v1.tar ""
}

manifests=
image() { # name, config fields, layers
    echo "{\"os\":\"wasi\",\"architecture\":\"wasm\",\"config\":{$2},\"rootfs\":{\"type\":\"layers\",\"diff_ids\":[]}}" \
        > "$work/config"
    config=$(blob "$work/config" application/vnd.oci.image.config.v1+json "")
    echo "{\"schemaVersion\":2,\"mediaType\":\"application/vnd.oci.image.manifest.v1+json\",\"config\":$config,\"layers\":[$3]}" \
        > "$work/manifest"
    title="\"io.containerd.image.name\":\"$1\""
    manifests="$manifests${manifests:+,}$(blob "$work/manifest" application/vnd.oci.image.manifest.v1+json "$title")"
}

web() { # name, server path, document root
    mkdir -p "$work/web/$3"
    echo '<h1>This page is served by Coracle.</h1>' > "$work/web/$3/index.html"
    image "$1" "\"Entrypoint\":[\"$2\",\"test-webserver\",\"--root=$3\"]" \
        "$tools,$(module agnhost.wasm "$2"),$(files "$work/web")"
    rm -r "$work/web"
}

pictures() { # name, picture; serves the picture name in data.json
    mkdir -p "$work/pictures/etc"
    echo "{\"image\": \"$2\"}" > "$work/pictures/data.json"
    # The image volume test looks for "Alpine Linux" in this file.
    echo 'PRETTY_NAME="Replacement for an image based on Alpine Linux"' > "$work/pictures/etc/os-release"
    image "$1" '"Entrypoint":["/agnhost"],"Cmd":["test-webserver"]' "$tools,$server,$(files "$work/pictures")"
}

# The module without a path (the toolbox) handles all commands that match no other module.
tools="$(module ../prebuilt/toolbox.wasm ""),$(module ../prebuilt/coreutils.wasm /usr/bin/coreutils)"
server=$(module agnhost.wasm /agnhost)
mkdir -p -m 1777 "$work/agnhost/uploads"
# The supplemental groups tests expect this account.
mkdir -m 755 "$work/agnhost/etc"
printf '%s\n' root:x:0:0::/:/bin/sh user-defined-in-image:x:1000:1000::/:/bin/sh > "$work/agnhost/etc/passwd"
printf '%s\n' root:x:0: user-defined-in-image:x:1000: group-defined-in-image:x:50000:user-defined-in-image > "$work/agnhost/etc/group"
chmod 644 "$work/agnhost/etc/passwd" "$work/agnhost/etc/group"
# The default certificate for TLS servers.
openssl req -x509 -newkey rsa:2048 -nodes -days 3650 -subj /CN=localhost -addext subjectAltName=DNS:localhost,IP:127.0.0.1 \
    -keyout "$work/agnhost/localhost.key" -out "$work/agnhost/localhost.crt" 2> "$work/openssl" || { cat "$work/openssl" >&2; exit 1; }
chmod 644 "$work/agnhost/localhost.key"
for name in "$@"; do
    case ${name##*/} in *:*) ;; *) name=$name:latest ;; esac
    case ${name##*/} in
    agnhost:*)
        image "$name" '"Entrypoint":["/agnhost"],"Cmd":["pause"]' \
            "$tools,$server,$(module agnhost.wasm /agnhost-2),$(module ../prebuilt/curl.wasm /usr/bin/curl),$(files "$work/agnhost")" ;;
    busybox:* | glibc-dns-testing:* | jessie-dnsutils:*) image "$name" '"Cmd":["sh"]' "$tools" ;;
    etcd:*) image "$name" '"Cmd":["/usr/local/bin/etcd"]' "$(module agnhost.wasm /usr/local/bin/etcd)" ;;
    httpd:*) web "$name" /usr/local/apache2/bin/httpd /usr/local/apache2/htdocs ;;
    kitten:*) pictures "$name" kitten.jpg ;;
    nautilus:*) pictures "$name" nautilus.jpg ;;
    nginx:*) web "$name" /usr/sbin/nginx /usr/share/nginx/html ;;
    nonewprivs:*) image "$name" '"Entrypoint":["/agnhost","nonewprivs"]' "$server" ;;
    nonroot:*) image "$name" '"User":"1234","Cmd":["sh"]' "$tools" ;;
    pause:*) image "$name" '"Entrypoint":["/pause"]' "$(module agnhost.wasm /pause)" ;;
    sample-apiserver:*) image "$name" '"Entrypoint":["/agnhost","sample-apiserver"]' "$server" ;;
    *) echo "skipping image with no WebAssembly replacement: $name" >&2 ;;
    esac
done

echo '{"imageLayoutVersion":"1.0.0"}' > "$work/layout/oci-layout"
echo "{\"schemaVersion\":2,\"manifests\":[$manifests]}" > "$work/layout/index.json"
tar -C "$work/layout" -cf "$archive" .
