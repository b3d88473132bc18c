# shellcheck shell=bash
# Tests the Dockerfile and compose.yaml on Docker, with the containerd image store.
source common.sh
dockerfile=source/server/packaging/docker/Dockerfile
export COMPOSE_FILE=source/server/packaging/docker/compose.yaml

# Replaces the base images with local ones, in which `cargo` yields the programs under test, and
# reports one dependency.
create_base_images() {
    local rust debian
    read -r rust debian < <(awk '/^FROM .*:/ { print $2 }' $dockerfile | xargs)
    tar --delete ./etc/apt/sources.list </image.tar | docker import - "$debian"
    mkdir toolchain
    cp /usr/bin/quorate-{server,cli} toolchain
    cp /usr/bin/true toolchain/strip
    cat >toolchain/cargo <<'CARGO'
#!/bin/sh -e
case $1 in
build)
    install -D --target-directory target/dist /usr/bin/quorate-*
    mkdir -p "$CARGO_HOME/registry/src/index/dependency-1.0.0"
    echo 'Its license' >"$CARGO_HOME/registry/src/index/dependency-1.0.0/LICENSE"
    ;;
tree) echo 'dependency v1.0.0 MIT' ;;
esac
CARGO
    printf 'FROM %s\nENV CARGO_HOME=/usr/local/cargo\nCOPY --chmod=755 . /usr/bin/\n' "$debian" >toolchain/Dockerfile
    docker build --quiet --tag "$rust" toolchain
}

compose() {
    docker compose --progress quiet "$@"
}

# serves_unprivileged ARGUMENTS...: runs a standalone container, and checks the user of its server.
serves_unprivileged() {
    local container
    container=$(docker run --detach "$@")
    eventually prints 'Mode: standalone' docker exec "$container" bin/zkServer.sh status
    docker exec "$container" bin/zkCli.sh create /znode
    prints '^Uid:\s1000\s' docker exec "$container" cat /proc/1/status
    docker stop "$container" >/dev/null
    prints '^0$' docker wait "$container"
}

mkdir -p /etc/docker
echo '{"features": {"containerd-snapshotter": true}, "dns": ["127.0.0.1"]}' >/etc/docker/daemon.json
systemctl start docker
docker --version
docker compose version
create_base_images

echo '--- the first start builds the image, and needs no bootstrap step'
compose up --build --wait
quorate-cli create /znode replicated
report=$(compose exec -T zoo1 zkServer.sh check)
test -z "$(awk '/^warning.*(autopurge|autocreate)/' <<<"$report")"
prints '^0 errors' quorate-cli doctor
for service in zoo{1,2,3}; do
    prints '^0 errors' compose exec -T "$service" zkCli.sh doctor
done

echo '--- the image has the licenses, and its shell takes a lock'
prints 'Apache License' compose exec -T zoo1 cat /usr/share/doc/quorate/LICENSE
prints '^Its license$' compose exec -T zoo1 cat /usr/share/doc/quorate/THIRD-PARTY-LICENSES
compose exec -T zoo1 quorate-cli lock /locks/report -- printenv QUORATE_FENCING_TOKEN

echo '--- two servers with new volumes wait for the third'
compose down
docker volume rm quorate_{data,log}{2,3}
compose up --detach zoo2 zoo3
eventually prints 'waits for server 1:' compose exec -T zoo3 zkServer.sh status
compose up --wait
prints '^replicated$' quorate-cli --server 127.0.0.1:2183 get /znode

echo '--- removing all volumes starts a new ensemble'
compose down --volumes
compose up --wait
prints '^\[zookeeper\]$' quorate-cli ls /
compose down --volumes

echo '--- the commands of the official image work, on a mount that root owns'
serves_unprivileged --volume /srv/data:/data quorate /docker-entrypoint.sh zkServer.sh start-foreground

echo '--- the non-root image needs no capabilities'
docker build --quiet --file $dockerfile --target nonroot --tag quorate:nonroot source
serves_unprivileged --cap-drop ALL --read-only quorate:nonroot
