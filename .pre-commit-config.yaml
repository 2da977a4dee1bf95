# After `pre-commit install`, each commit runs the same static checks as CI, with the same versions.
repos:
  - repo: local
    hooks:
      - id: check
        name: lint, formatting, types, architecture and public API
        entry: scripts/check
        language: script
        pass_filenames: false
        always_run: true
