name: sockets
x-common: &common
  image: localhost/test
  entrypoint: [/usr/bin/python3, -u, /app/peers.py]
  volumes: [".:/app:ro", "sockets:/tmp"]
services:
  server: { <<: *common, user: "1001:1001", command: [server] }
  apart: { <<: *common, user: "1002:1002", command: [client] }
  beside: { <<: *common, user: "1002:1002", command: [client, abstract], network_mode: "service:server" }
volumes:
  sockets:
