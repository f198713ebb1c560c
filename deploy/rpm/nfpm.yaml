# nfpm configuration. deploy/package sets the variables and runs nfpm from the repository's root.
name: pagurus
arch: amd64
version: ${VERSION}
version_schema: none
maintainer: ${MAINTAINER}
license: Apache-2.0
description: |-
  Pagurus moves running processes from one Linux host to another,
  with their memory, threads, files and TCP connections.

  This package contains the migratectl command, the agent and the coordinator.
  The daemons do not start until they are configured and enabled.
contents:
  - type: tree
    src: ${ROOT}
    dst: /
    expand: true
scripts:
  postinstall: deploy/rpm/post
  preremove: deploy/rpm/preun
  postremove: deploy/rpm/postun
rpm:
  summary: Live migration of Linux processes between hosts
  buildhost: localhost # keeps the package reproducible
  compression: zstd
  requires:
    post:
      - /usr/bin/systemd-sysusers # the package that provides it varies by distribution
