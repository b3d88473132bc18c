name: Release

# A version tag builds, tests and publishes a release. A manual run builds and tests the same files,
# and publishes nothing. RELEASING.md lists the settings that the repository needs.
on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]
  workflow_dispatch:

permissions: {}

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}

defaults:
  run:
    shell: bash

jobs:
  notes:
    name: Check the version, and write the notes
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          persist-credentials: false
      - run: server/packaging/release-notes "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_SHA" "$TAG" >notes.md
        env:
          TAG: ${{ github.ref_type == 'tag' && github.ref_name || '' }}
      - uses: actions/upload-artifact@b7c566a772e6b6bfb58ed0dc250532a479d7789f # v6.0.0
        with:
          name: notes
          path: notes.md
          if-no-files-found: error

  packages:
    name: Archive and Debian package for ${{ matrix.arch }}
    needs: notes
    strategy:
      matrix:
        include:
          - { arch: amd64, runner: ubuntu-24.04 }
          - { arch: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    # The programs need the glibc that they were built with, so this is the oldest system to support.
    container: rust:1.100-bookworm
    timeout-minutes: 60
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          persist-credentials: false
      - name: Build
        env:
          DEBFULLNAME: ${{ vars.DEBFULLNAME }}
          DEBEMAIL: ${{ vars.DEBEMAIL }}
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          server/packaging/release
      - name: Run the archive
        run: |
          unpacked=$(mktemp --directory)
          tar --extract --file target/packages/quorate-*.tar.gz --directory "$unpacked" --strip-components 1
          tests/release/smoke "$unpacked/bin"
      - name: Run the package
        run: |
          apt-get update
          apt-get install --yes ./target/packages/quorate_*.deb
          tests/release/smoke /usr/bin
      - uses: actions/upload-artifact@b7c566a772e6b6bfb58ed0dc250532a479d7789f # v6.0.0
        with:
          name: packages-${{ matrix.arch }}
          path: target/packages/quorate*
          if-no-files-found: error

  checksums:
    name: One list of checksums
    needs: packages
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    steps:
      - uses: actions/download-artifact@37930b1c2abaa49bbe596cd826c3c89aef350131 # v7.0.0
        with:
          pattern: packages-*
          merge-multiple: true
      - run: sha256sum -- quorate* >SHA256SUMS
      - uses: actions/upload-artifact@b7c566a772e6b6bfb58ed0dc250532a479d7789f # v6.0.0
        with:
          name: checksums
          path: SHA256SUMS
          if-no-files-found: error

  image:
    name: Image for ${{ matrix.arch }}
    needs: notes
    strategy:
      matrix:
        include:
          - { arch: amd64, runner: ubuntu-24.04 }
          - { arch: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    permissions:
      contents: read
    env:
      ARCH: ${{ matrix.arch }}
      COMPOSE_FILE: server/packaging/docker/compose.yaml
    steps:
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          persist-credentials: false
      - name: Build
        run: >-
          docker build --file server/packaging/docker/Dockerfile --tag quorate --tag "quorate:$ARCH"
          --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" .
      - name: Run the image
        run: |
          docker compose up --no-build --wait --wait-timeout 120
          docker compose exec -T zoo1 quorate-cli lock /locks/report -- printenv QUORATE_FENCING_TOKEN
      - run: docker save --output "image-$ARCH.tar" "quorate:$ARCH"
      - uses: actions/upload-artifact@b7c566a772e6b6bfb58ed0dc250532a479d7789f # v6.0.0
        with:
          name: image-${{ matrix.arch }}
          path: image-${{ matrix.arch }}.tar
          if-no-files-found: error

  manual:
    name: Manual
    needs: notes
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
        with:
          environment-name: book
          create-args: mdbook=0.5.2
      - run: micromamba run --name book mdbook build docs
        env:
          MDBOOK_OUTPUT__HTML__GIT_REPOSITORY_URL: ${{ github.server_url }}/${{ github.repository }}
          MDBOOK_OUTPUT__HTML__SITE_URL: /${{ github.event.repository.name }}/
      - uses: actions/upload-pages-artifact@fc324d3547104276b827a68afc52ff2a11cc49c9 # v5.0.0
        with:
          path: target/book
          # As long as a failed job can be repeated.
          retention-days: 30

  # Nothing above leaves the workflow's run. A manual run ends here, even on a tag.
  publish:
    name: Push the image, and draft the release
    if: github.event_name == 'push'
    needs: [checksums, image, manual]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      attestations: write # Stores the provenance.
      contents: write # Drafts the release.
      id-token: write # Signs the provenance.
      packages: write # Pushes the image.
    steps:
      - uses: actions/download-artifact@37930b1c2abaa49bbe596cd826c3c89aef350131 # v7.0.0
        with:
          merge-multiple: true
      - uses: actions/attest-build-provenance@96278af6caaf10aea03fd8d33a09a777ca52d62f # v3.2.0
        with:
          subject-checksums: SHA256SUMS
      - run: docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
        env:
          TOKEN: ${{ github.token }}
      - name: Push the image
        run: |
          name=ghcr.io/${GITHUB_REPOSITORY,,}
          version=${GITHUB_REF_NAME#v}
          for arch in amd64 arm64; do
              docker load --input "image-$arch.tar"
              docker tag "quorate:$arch" "$name:$version-$arch"
              docker push "$name:$version-$arch"
          done
          docker buildx imagetools create --tag "$name:$version" --tag "$name:latest" "$name:$version"-{amd64,arm64}
      - name: Draft the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: >-
          gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --draft --verify-tag
          --title "$GITHUB_REF_NAME" --notes-file notes.md quorate* SHA256SUMS

  site:
    name: Publish the manual
    needs: publish
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      id-token: write # Proves the origin of the deployment.
      pages: write # Deploys the site.
    environment:
      name: github-pages
      url: ${{ steps.deployment.outputs.page_url }}
    steps:
      - id: deployment
        uses: actions/deploy-pages@cd2ce8fcbc39b97be8ca5fce6e763baed58fa128 # v5.0.0
