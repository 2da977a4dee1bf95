# A three-node demo cluster on one machine. In production, give each node its own machine, so that one disk failure
# cannot affect them all. To create the key, see "In containers" in docs/how-to/install.md.
name: heroctl

x-node: &node
  image: heroctl
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: [no-new-privileges:true]
  restart: unless-stopped
  stop_grace_period: 1m
  configs: [{source: server.yaml, target: /etc/heroctl/server.yaml}]
  secrets: [backup.key]

services:
  node-1:
    <<: *node
    environment: {HEROCTL_NODE: node-1}
    volumes: [node-1:/var/lib/heroctl]
    ports: ["127.0.0.1:7100:7100"]
  node-2:
    <<: *node
    environment: {HEROCTL_NODE: node-2}
    volumes: [node-2:/var/lib/heroctl]
    ports: ["127.0.0.1:7200:7100"]
  node-3:
    <<: *node
    environment: {HEROCTL_NODE: node-3}
    volumes: [node-3:/var/lib/heroctl]
    ports: ["127.0.0.1:7300:7100"]

configs:
  server.yaml: {file: compose-server.yaml}  # Compose refuses inline `content` in a read-only service

secrets:
  backup.key: {file: secrets/backup.key}

volumes: {node-1: {}, node-2: {}, node-3: {}}
