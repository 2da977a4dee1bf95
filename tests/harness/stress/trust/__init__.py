"""The loads and checks of scripts/faults for reported ages, watches and revoked tokens.

Each rule is checked at the end of a run. A check prints its number of observations, and fails if it
has none.

- Ages: A read has every write that is older than its reported age plus one second. The worst excess
  is printed. The readers are caches of clients with one or all addresses, embedded caches, and
  stale reads on each node.
- Watches: Each change arrives once and in order. While a reachable node has the changes, a watch
  neither fails nor is silent for 25 s.
- Tokens: No write that is sent more than two seconds after the revocation is acknowledged or
  stored. Each node gets puts and transactions with a revoked token until it denies that token.

A slow checker can miss a violation, but cannot cause one. The caches and watches do not use
`AsyncClient`.
"""
