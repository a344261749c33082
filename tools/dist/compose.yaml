# Three members on one machine, without TLS or users. Build the image first: see Containerfile.
#
#   docker compose -f tools/dist/compose.yaml up -d
#   docker compose -f tools/dist/compose.yaml exec a flotilla status
name: flotilla

x-member: &member
  image: localhost/flotilla
  pull_policy: never
  restart: unless-stopped
  stop_grace_period: 30s
  read_only: true
  tmpfs: ["/tmp:mode=1777"]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  environment:
    FLOTILLA_INITIAL_CLUSTER: a=http://a:2380,b=http://b:2380,c=http://c:2380
    FLOTILLA_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
    FLOTILLA_LISTEN_PEER_URLS: http://0.0.0.0:2380

services:
  a:
    <<: *member
    command: server --name a --advertise-client-urls http://a:2379 --initial-advertise-peer-urls http://a:2380
    ports: ["127.0.0.1:23791:2379"]
    volumes: ["a:/var/lib/flotilla"]
  b:
    <<: *member
    command: server --name b --advertise-client-urls http://b:2379 --initial-advertise-peer-urls http://b:2380
    ports: ["127.0.0.1:23792:2379"]
    volumes: ["b:/var/lib/flotilla"]
  c:
    <<: *member
    command: server --name c --advertise-client-urls http://c:2379 --initial-advertise-peer-urls http://c:2380
    ports: ["127.0.0.1:23793:2379"]
    volumes: ["c:/var/lib/flotilla"]

volumes:
  a:
  b:
  c:
