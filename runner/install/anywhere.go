package install

import (
	"context"
	_ "embed" // the files for nixos-anywhere
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"slices"

	"fediversity.eu/tf-hosts/internal/durable"
	"fediversity.eu/tf-hosts/internal/nix"
)

// nodeName is a name that only the ssh of remote.Conn.WithSSH can reach.
const nodeName = "node.invalid"

//go:embed ssh.sh
var sshFilter []byte

//go:embed planned.nix
var plannedFlake []byte

// prepareAnywhere returns the command line of nixos-anywhere for a phase, and the directory for the beginning of its PATH. dir
// is the directory of remote.Conn.WithSSH.
func (j *Job) prepareAnywhere(dir, phase, user string) (argv []string, bin string, err error) {
	bin = filepath.Join(dir, "bin")
	if err := errors.Join(os.Mkdir(bin, 0o700), durable.Replace(filepath.Join(bin, "ssh"), sshFilter, 0o700, "wrapper", nil)); err != nil {
		return nil, "", fmt.Errorf("preparing ssh: %w", err)
	}
	system := []string{"--store-paths", j.Config.Disko, j.System, "--build-on", "local"}
	if nix.IsDerivation(j.Source) {
		flake, err := j.writeFlake(dir)
		if err != nil {
			return nil, "", fmt.Errorf("writing a flake for nixos-anywhere: %w", err)
		}
		system = []string{"--flake", flake, "--build-on", "remote"}
	}
	return slices.Concat([]string{j.Host.Settings.Install.With, "--phases", phase}, system, []string{"--target-host", user + "@" + nodeName}), bin, nil
}

// admitRoot lets root log in with the keys of the user $1, until the installer ends. nixos-anywhere logs in as root for all phases but
// kexec, and copies these keys only in a call that includes that one.
const admitRoot = `set -e
home=$(getent passwd "$1" | cut -d: -f6)
umask 077
mkdir -p /root/.ssh
for keys in "$home/.ssh/authorized_keys" "/etc/ssh/authorized_keys.d/$1"; do
	[ ! -f "$keys" ] || { echo && cat "$keys"; } >>/root/.ssh/authorized_keys
done`

// login returns the user of the installer in a phase, and lets that user log in.
func (j *Job) login(ctx context.Context, phase string) (string, error) {
	user := j.Host.Conn().Settings().User
	if j.Host.Settings.Install.With == "" || phase == "kexec" || user == "root" {
		return user, nil
	}
	if err := j.run(ctx, admitRoot, nil, user); err != nil {
		return "", fmt.Errorf("copying the login keys of %q to root: %w", user, err)
	}
	return "root", nil
}

// writeFlake writes a flake with the planned derivations below dir, and returns its reference. nixos-anywhere builds in the
// installer only from a flake. The user may have none, and a flake may have changed since the plan.
func (j *Job) writeFlake(dir string) (string, error) {
	dir, err := filepath.EvalSymlinks(dir) // Nix refuses a link, such as /var on macOS
	if err != nil {
		return "", err
	}
	dir = filepath.Join(dir, "flake")
	node, err := json.Marshal(map[string]any{
		"system": j.Source, "disko": j.Config.Disko, "substituters": j.Config.Substituters, "trustedKeys": j.Config.TrustedKeys,
	})
	err = errors.Join(err, os.Mkdir(dir, 0o700),
		os.WriteFile(filepath.Join(dir, "flake.nix"), plannedFlake, 0o600),
		os.WriteFile(filepath.Join(dir, "node.json"), node, 0o600))
	return "path:" + (&url.URL{Path: dir}).EscapedPath() + "#node", err
}
