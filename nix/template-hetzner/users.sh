#!/bin/sh
# Prints the users file of the state server. The password must not contain quotes or backslashes.
set -eu
password=$(cat ~/.config/tf-hosts/password)
printf '[{"name": "fleet", "password": "%s"}]\n' "$password"
