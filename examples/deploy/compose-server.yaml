# The server.yaml of each node in compose.yaml.
cluster: {name: shop}
node: {name: "${HEROCTL_NODE}"}
raft:
  listen: 0.0.0.0:7101
  peers: {node-1: "node-1:7101", node-2: "node-2:7101", node-3: "node-3:7101"}
api: {listen: "0.0.0.0:7100"}
tls: {auto: true}
backup: {encryption_key_file: /run/secrets/backup.key}
