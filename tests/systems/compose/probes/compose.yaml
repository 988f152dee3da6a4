name: probes

x-agent: &agent
  image: probes-agent
  build: .
  stop_grace_period: 2s

services:
  plain:
    <<: *agent
    ports: ["9001:80"]
    environment:
      OVERRIDDEN: compose
      LITERAL: "$$HOME {name} 'a b'"
    extra_hosts: ["elsewhere:192.0.2.7"]
    secrets: [note]
    configs: [{ source: note, target: /etc/deep/note }]
    tmpfs: [/scratch]
    volumes:
      - seeded:/seeded
      - ./files:/covered
      - ./files:/read-only:ro
      - ./files/note:/etc/note

  alice:
    <<: *agent
    ports: ["9002:80"]
    user: alice
    hostname: wonderland
    working_dir: /made/here
    command: [one, two words]
    networks: [default, inner]

  locked:
    <<: *agent
    ports: ["9003:80"]
    user: "1234:5678"
    group_add: [crew]
    init: true
    read_only: true
    tmpfs: [/tmp]

  hidden:
    <<: *agent
    networks:
      inner: { ipv4_address: 10.77.0.50, aliases: [vault] }

  many:
    <<: *agent
    deploy: { replicas: 3 }

  slow:
    <<: *agent
    ports: ["9004:80"]
    environment: { DELAY: 3 }
    healthcheck:
      test: [CMD, bash, -c, ": </dev/tcp/127.0.0.1/80 && echo $$PWD $$DELAY >>/tmp/checks"]
      interval: 2s
      retries: 60

  job:
    <<: *agent
    entrypoint: [bash, -c, "sleep 1; echo 'date +%s.%N >/tmp/job' >/dev/tcp/slow/80; sleep 1"]
    depends_on:
      slow: { condition: service_healthy }

  late:
    <<: *agent
    ports: ["9005:80"]
    depends_on:
      job: { condition: service_completed_successfully }

  phoenix:
    <<: *agent
    ports: ["9006:80"]
    restart: always
    tmpfs: [/scratch]
    volumes: ["kept:/kept"]

  polite:
    <<: *agent
    ports: ["9007:80"]
    container_name: butler
    restart: always
    stop_signal: SIGUSR1
    stop_grace_period: 60s

  stubborn:
    <<: *agent
    ports: ["9008:80"]
    restart: on-failure

  optional:
    <<: *agent
    profiles: [debug]

networks:
  inner:
    ipam: { config: [{ subnet: 10.77.0.0/24 }] }

volumes:
  seeded:
  kept:

secrets:
  note: { file: files/note }

configs:
  note: { file: files/note }
