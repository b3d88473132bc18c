# Three servers on one host: docker compose --file server/packaging/docker/compose.yaml up --build --detach

name: quorate

x-server: &server
  image: quorate
  pull_policy: never
  restart: unless-stopped
  # Long enough to drain requests in flight and transfer leadership.
  stop_grace_period: 30s

x-settings: &settings
  ZOO_SERVERS: server.1=zoo1:2888:3888;2181 server.2=zoo2:2888:3888;2181 server.3=zoo3:2888:3888;2181
  # Servers that have lost their volumes cannot form a second, empty ensemble.
  ZOO_CFG_EXTRA: unanimousBootstrap=true
  ZOO_AUTOPURGE_PURGEINTERVAL: 24
  # Four-letter words that `quorate-cli doctor` and `top` need.
  ZOO_4LW_COMMANDS_WHITELIST: mntr,conf,cons,load

services:
  zoo1:
    <<: *server
    # Builds the image for all three: concurrent builds of one tag can fail.
    build:
      context: ../../..
      dockerfile: server/packaging/docker/Dockerfile
    hostname: zoo1
    ports: ["127.0.0.1:2181:2181"]
    volumes: ["data1:/data", "log1:/datalog"]
    environment:
      <<: *settings
      ZOO_MY_ID: 1
  zoo2:
    <<: *server
    hostname: zoo2
    ports: ["127.0.0.1:2182:2181"]
    volumes: ["data2:/data", "log2:/datalog"]
    environment:
      <<: *settings
      ZOO_MY_ID: 2
  zoo3:
    <<: *server
    hostname: zoo3
    ports: ["127.0.0.1:2183:2181"]
    volumes: ["data3:/data", "log3:/datalog"]
    environment:
      <<: *settings
      ZOO_MY_ID: 3

volumes:
  data1:
  log1:
  data2:
  log2:
  data3:
  log3:
