# Gives the port $1 of the protocol $2 the type $3. A port of the policy can only be modified.

receipt
semanage port --add --type "$3" --proto "$2" "$1" 2>/dev/null || semanage port --modify --type "$3" --proto "$2" "$1"
