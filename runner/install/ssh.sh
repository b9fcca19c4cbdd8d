#!/bin/sh
# The ssh of nixos-anywhere. It calls the ssh in the directory above, which reaches only the node.
#
# nixos-anywhere 1.13.0 asks the host for facts, and exports each word of the answer as a variable. A host could use that to run
# commands on this machine, or to have files sent to it. So only lines with a single plain fact are passed on.
case " $* " in
*" enableDebug="*" sh -- ") "${0%/*}/../ssh" "$@" | LC_ALL=C grep -aEx '(has|is|remote)[A-Za-z0-9_]+=[A-Za-z0-9_.-]+' ;;
*) exec "${0%/*}/../ssh" "$@" ;;
esac
