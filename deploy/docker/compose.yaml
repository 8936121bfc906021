# Three nodes on one machine. In this folder:
#
#   (umask 077; set -C; echo "CLUSTER_SECRET=$(openssl rand -hex 32)" >.env)
#   docker compose up --detach --wait
name: peerdisco

x-node: &node
  build:
    context: ../..
    dockerfile: deploy/docker/Dockerfile
  command: [--secret-file, /run/secrets/cluster, --seeds, "node1,node2,node3"]
  secrets: [cluster]
  # A node derives its slots from these. Without them, each would count on the whole machine.
  cpus: ${NODE_CPUS:-1}
  mem_limit: ${NODE_MEMORY:-2g}
  restart: unless-stopped
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

services:
  node1:
    <<: *node
    hostname: node1
    volumes: ["node1:/var/lib/peerdisco"]
    ports: ["127.0.0.1:8989:8989"]
  node2:
    <<: *node
    hostname: node2
    volumes: ["node2:/var/lib/peerdisco"]
  node3:
    <<: *node
    hostname: node3
    volumes: ["node3:/var/lib/peerdisco"]

volumes:
  node1:
  node2:
  node3:

secrets:
  cluster:
    environment: CLUSTER_SECRET
