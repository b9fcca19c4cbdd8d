package main

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"fediversity.eu/tf-hosts/bootstrap"
	"fediversity.eu/tf-hosts/internal/circuit/language"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// People bring the habits of nixos-rebuild, nh, colmena, deploy-rs and nixos-anywhere along. Each verb, flag and variable of theirs that
// concerns a deploy either works here, or has an answer in this file. The flags of Nix are in internal/nix/flags.go.

// otherToolsVerb returns what replaces a verb of another tool, or nil. bootstrap.GoalHint has the goals.
func otherToolsVerb(verb string) tfhosts.Hint {
	switch verb {
	case "version":
		return tfhosts.Advise("did you mean", tfhosts.Cmd("--version"))
	case "fmt":
		return tfhosts.Advise("did you mean", tfhosts.Cmd("circuit fmt"))
	case "workspace":
		return tfhosts.Say("tf-hosts has no workspaces; " + language.SetupPerEnvironment)
	case "console":
		return tfhosts.Advise("to see the values of a resource", tfhosts.Cmd("state show", "ADDRESS")).
			Advise("to try an expression without the state, run this in the root module", tfhosts.Shell("tofu console"))
	case "os":
		return tfhosts.Advise(`in place of "nh os switch"`, tfhosts.Cmd("apply"))
	case "apply-local":
		return tfhosts.Advise(`a node with "local" or allowLocalDeployment is deployed like the others`, tfhosts.Cmd("apply", "NODE"))
	case "list-generations", "info", "generations":
		return tfhosts.Advise("to list the generations", tfhosts.Cmd("history"))
	case "diff":
		return tfhosts.Advise("to see which packages, units and files change", tfhosts.Cmd("plan", "--build"))
	case "edit", "repl", "build-vm", "build-vm-with-bootloader", "build-image":
		return tfhosts.Advise("tf-hosts only deploys; keep using", tfhosts.Shell("nixos-rebuild "+verb))
	}
	return nil
}

// otherToolsFlags returns the flags of other tools, separated by spaces, and what replaces them.
func otherToolsFlags() map[string]string {
	return map[string]string{
		"--build-host --build-on --build-on-remote": `to build on another machine, use --builders ssh://HOST --max-jobs 0; to build on the host itself, set "build_on": "target" in the runner settings`,
		"--target-host": `set "host" and "username" of the node in the setup, and name the node`,
		"--hostname -H": `name the node without a flag, as in "tf-hosts apply web1"`,
		"--flake -F --file -f --attr -A --expr -E --store-path":               `set "nixos_conf" of the node in the setup, and name the node; "tf-hosts init" does that for a flake, system.nix or default.nix`,
		"--sudo --use-remote-sudo --ask-sudo-password --ask-elevate-password": `remove the flag: tf-hosts uses sudo if the user is not root, and asks for its password`,
		"--elevate --elevation-strategy --elevation-program -e":               `tf-hosts uses sudo if the user is not root; for another program, set "become" in the runner settings`,
		"-S": "remove the flag: tf-hosts asks for sudo's password if it needs one, and a deploy keeps the specialisation that the host runs",
		"--use-substitutes --substitute-on-destination": `hosts download from their binary caches unless the runner settings have "substitute": false`,
		"--specialisation -c -s --no-specialisation":    "a deploy keeps the specialisation that the host runs; to enter or leave one, run that system's switch-to-configuration on the host",
		"--upgrade --upgrade-all --update -u -U":        `run "nix flake update" or "nix-channel --update" first`,
		"--rollback":                                    `use "tf-hosts rollback NODE"`,
		"--install-grub":                                "use --install-bootloader",
		"--dry -n":                                      `use "tf-hosts plan"; to also list the units that would restart, add --what-restarts`,
		"-a":                                            "use --ask",
		"-y --yes":                                      "remove the flag: tf-hosts asks only with --ask, or about a change that needs --allow",
		"--diff -d":                                     `remove the flag: every apply shows the packages that change; for the changed lines of units and files, use "tf-hosts plan --build --verbose"`,
		"--show-activation-logs --debug":                "use --verbose",
		"--quiet -q":                                    "remove the flag: the progress is on stderr, and stdout has only the result",
		"--out-link -o":                                 `tf-hosts makes no link; "tf-hosts plan --build --verbose" prints the new systems`,
		"--profile-name -p":                             "remove the flag: tf-hosts deploys only to the profile of the system",
		"--image-variant":                               `tf-hosts builds no images; keep using "nixos-rebuild build-image"`,
		"--fast --no-reexec --no-build-nix --no-flake --no-ssh-tty --no-link --no-nom --no-validate --bypass-root-check -R": "remove the flag: tf-hosts does not need it",
		"--extra-files --chown --disk-encryption-keys --kexec --kexec-extra-flags --no-disko-deps --copy-host-keys":         `add the flag to "args" in the setting "install" of the node`,
	}
}

// otherToolsFlag returns an error with the way out if a command that deploys gets a flag of another tool, and nil otherwise.
func otherToolsFlag(c *cobra.Command, flag string) error {
	if !slices.Contains([]string{"apply", "plan", "run", "rollback"}, c.Name()) {
		return nil
	}
	err := fmt.Errorf("%s has no flag %s", c.CommandPath(), flag)
	if flag == "--boot" || flag == "--dry-activate" { // of deploy-rs
		on, _ := flagOf(c.Root(), "on")
		return tfhosts.WithExit(tfhosts.ExitUsage, bootstrap.GoalHint(flag[2:], []string{on}), err)
	}
	for flags, hint := range otherToolsFlags() {
		if slices.Contains(strings.Fields(flags), flag) {
			return tfhosts.WithExit(tfhosts.ExitUsage, hint, err)
		}
	}
	return nil
}

// tofuInitFlag returns what replaces a flag with which scripts call "tofu init", or nil. The name has no dashes.
func tofuInitFlag(name string) tfhosts.Hint {
	switch name {
	case "backend-config", "backend", "reconfigure", "input", "no-color", "lock", "lock-timeout":
		return tfhosts.Say(`the backend needs no init: set "state" or "http_backend" in the setup file, or variables such as TF_HTTP_ADDRESS and TF_HTTP_PASSWORD`).
			Say("if you have several states, " + language.SetupPerEnvironment)
	case "migrate-state", "force-copy":
		return tfhosts.Advise("name the new place in the setup file, then run", tfhosts.Cmd("state migrate"))
	}
	return nil
}

// refuseShortFlags refuses flags of one letter among the arguments for OpenTofu, which has none and would only print its usage.
func refuseShortFlags(c *cobra.Command, args []string) error {
	for _, a := range bootstrap.SplitArguments(args) {
		if len(a.Flag) != 1 || a.Flag == "v" { // bootstrap explains -v
			continue
		}
		if err := otherToolsFlag(c, "-"+a.Flag); err != nil {
			return err
		}
		return tfhosts.WithExit(tfhosts.ExitUsage, c.CommandPath()+" --help", fmt.Errorf("%s has no flag -%s", c.CommandPath(), a.Flag))
	}
	return nil
}

// otherToolsVariables returns the variables of nixos-rebuild and nh that have no effect here, and what replaces them.
func otherToolsVariables() map[string]string {
	const (
		ssh    = `put the options into ~/.ssh/config, or into "ssh_opts" in the setup file`
		become = `set "become" in the runner settings, such as ["sudo", "-A"]`
		system = `tf-hosts reads "nixos_conf" in the setup file; to use that file from any directory, set TF_HOSTS_SETUP`
	)
	return map[string]string{
		"NIX_SSHOPTS": ssh, "NH_SSHOPTS": ssh,
		"NIX_SUDOOPTS": become, "NH_SUDOOPTS": become, "NH_SUDO_ASKPASS": become, "NH_ELEVATION_STRATEGY": become, "NH_ELEVATION_PROGRAM": become,
		"NH_FLAKE": system, "NH_OS_FLAKE": system, "NH_FILE": system, "NH_ATTRP": system,
		"NH_ASK":                       "use --ask",
		"NH_SHOW_ACTIVATION_LOGS":      "use --verbose",
		"NH_PRESERVE_ENV":              "the activation gets no variables from this machine",
		"NIXOS_INSTALL_BOOTLOADER":     "use --install-bootloader",
		"NIXOS_NO_CHECK":               `to get past a switch inhibitor, use --goal boot, or set "on_inhibitor" in the runner settings`,
		"NIXOS_REBUILD_NO_SYSTEMD_RUN": "the activation always runs in a unit, so that it can roll back",
	}
}

// warnOfVariables warns about the variables of other tools that are set and begin with a prefix.
func (p *program) warnOfVariables(prefix string) {
	all := otherToolsVariables()
	for _, name := range tfhosts.SortedNames(all) {
		if strings.HasPrefix(name, prefix) && p.env.Getenv(name) != "" {
			tfhosts.Events(p.log.Event).Warn("", name+" has no effect on how tf-hosts deploys", tfhosts.Say(all[name])...)
		}
	}
}
