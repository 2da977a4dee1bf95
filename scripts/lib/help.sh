# Source this file first in a command that parses its arguments in the shell. For --help, it prints
# the command's opening comment and exits.

case "${1:-}" in
  -h | --help)
    sed -E -n -e 1d -e '/^#/!q' -e 's/^# ?//p' "$0"
    exit 0
    ;;
esac
