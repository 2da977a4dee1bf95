# The image's default server.yaml, for a single node. For several nodes, see compose.yaml or kubernetes.yaml.
cluster: {name: heroctl}
node: {name: "${HEROCTL_NODE}"}  # the host name changes with each new container
backup: {encryption_key_file: /run/secrets/backup.key}
