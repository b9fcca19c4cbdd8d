# Deletes a rule.

command -v ufw >/dev/null || exit 0
receipt
said=$(ufw "$@" 2>&1 </dev/null) || fail "ufw did not delete the rule: $said"
