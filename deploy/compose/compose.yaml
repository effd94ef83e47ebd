# Three members on one machine, to try a cluster:
#
#   make dist && docker load -i dist/muster-*-image.tar
#   MUSTER_IMAGE=muster:VERSION docker compose -f deploy/compose/compose.yaml up
#   muster ctl --endpoints 127.0.0.1:12379,127.0.0.1:22379,127.0.0.1:32379 endpoint health
#
# Any client on the containers' network can read and write all data. In production, run one member
# per host, with TLS: docs/operate/production.md.
name: muster

x-environment: &environment
  MUSTER_ALLOW_INSECURE: "true"
  MUSTER_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
  MUSTER_LISTEN_PEER_URLS: http://0.0.0.0:2380
  MUSTER_INITIAL_CLUSTER: m1=http://m1:2380,m2=http://m2:2380,m3=http://m3:2380

services:
  m1:
    image: ${MUSTER_IMAGE:-muster}
    restart: unless-stopped
    environment:
      <<: *environment
      MUSTER_NAME: m1
      MUSTER_ADVERTISE_CLIENT_URLS: http://m1:2379
      MUSTER_INITIAL_ADVERTISE_PEER_URLS: http://m1:2380
    ports: ["127.0.0.1:12379:2379"]
    volumes: ["m1:/var/lib/muster"]
  m2:
    image: ${MUSTER_IMAGE:-muster}
    restart: unless-stopped
    environment:
      <<: *environment
      MUSTER_NAME: m2
      MUSTER_ADVERTISE_CLIENT_URLS: http://m2:2379
      MUSTER_INITIAL_ADVERTISE_PEER_URLS: http://m2:2380
    ports: ["127.0.0.1:22379:2379"]
    volumes: ["m2:/var/lib/muster"]
  m3:
    image: ${MUSTER_IMAGE:-muster}
    restart: unless-stopped
    environment:
      <<: *environment
      MUSTER_NAME: m3
      MUSTER_ADVERTISE_CLIENT_URLS: http://m3:2379
      MUSTER_INITIAL_ADVERTISE_PEER_URLS: http://m3:2380
    ports: ["127.0.0.1:32379:2379"]
    volumes: ["m3:/var/lib/muster"]

volumes: {m1: {}, m2: {}, m3: {}}
