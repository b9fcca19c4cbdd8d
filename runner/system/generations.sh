# Prints the running system, the current generation of the profile, and "generation NUMBER SECONDS SYSTEM" for each generation.
# systems.sh comes before this text.

profile=/nix/var/nix/profiles/system
find_system /run/current-system || { echo "no system runs" >&2; exit 1; }
echo "running $base"
readlink "$profile" | sed -n 's/^system-\([0-9]*\)-link$/current \1/p'
stat -c '%Y %n' "$profile"-*-link 2>/dev/null | while read -r seconds link; do
	number=${link#"$profile"-}
	! unwrap "$link" || echo "generation ${number%-link} $seconds $base"
done
echo end yes
