#!/bin/sh
# The arguments are a command if the first one names a program. Otherwise they are curl's.
case $1 in
-*) ;;
*) which "$1" > /dev/null && exec "$@" ;;
esac
exec curl "$@"
