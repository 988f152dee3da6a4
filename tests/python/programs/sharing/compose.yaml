name: sharing
x-common: &common {image: sharer, stop_grace_period: 0s}
services:
  first:
    <<: *common
    volumes: ["data:/data", "bare:/seed", "./site:/site", "/site/own"]
    tmpfs: [/scratch, "/tools:exec"]
    healthcheck: {test: "agent localhost id", interval: 1s}
  second:
    <<: *common
    volumes: ["data:/mnt/data", "data:/view:ro", "./site/page:/page:ro", "./site:/www"]
    depends_on: [first]
    ports: ["18080:80"]
  third:
    <<: *common
    entrypoint: [sh, -c]
    command: [exec agent serve]
    volumes_from: [first]
    volumes: [{type: volume, source: empty, target: /usr/share/seed, volume: {nocopy: true}}]
    depends_on: [second]
networks: {default: {ipam: {config: [{subnet: 10.46.0.0/24}]}}}
volumes: {data: , bare: , empty: }
