# shellcheck shell=bash
recipe 'retain objects'
recipe 'openssl rand'
mkdir bin
PATH=$TOP/bin:$PATH
# serves VERSION: whether the recipe starts an rclone that claims this version.
serves() {
    printf '#!/bin/sh\necho "rclone v%s: $*"\n' "$1" >bin/rclone
    chmod +x bin/rclone
    recipe 'serve s3' | grep -F ': serve s3'
}
for version in 1.73.3-DEV 1.74.4; do serves $version; done
for version in 1.60.1 1.72.1 1.75.0 1.76.0 1.730.0; do
    fails 'needs rclone 1.73 or 1.74' serves $version
done
