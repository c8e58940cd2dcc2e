# Three machines on one host: `WEFT_SECRET=$(openssl rand -hex 32) podman compose -f containers/compose.yaml up`.
# `weft` in any of them is the command line: `podman compose -f containers/compose.yaml exec bob weft status`.
x-machine: &machine
  image: weft
  build:
    context: ..
    dockerfile: containers/Containerfile
  environment:
    WEFT_SECRET: ${WEFT_SECRET:?make one with openssl rand -hex 32}
  # The only right that Weft needs beyond a container's own, and only where programs attach regions.
  devices: [/dev/userfaultfd]
  restart: on-failure
  stop_grace_period: 3690s

services:
  ada:
    <<: *machine
    hostname: ada
    command: up --foreground --lend 256MiB
    ports: ["8080:8080"]
    volumes: ["ada:/var/lib/weft"]
  bob:
    <<: *machine
    hostname: bob
    command: up --foreground --lend 256MiB --join ${WEFT_SECRET}@ada
    depends_on: [ada]
    volumes: ["bob:/var/lib/weft"]
  cyd:
    <<: *machine
    hostname: cyd
    command: up --foreground --lend 256MiB --join ${WEFT_SECRET}@ada
    depends_on: [ada]
    volumes: ["cyd:/var/lib/weft"]

volumes:
  ada:
  bob:
  cyd:
