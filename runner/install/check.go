package install

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner/host"
)

// This file finds the mistakes that nixos-anywhere would notice only after kexec, or after it has erased the disks.

// Refusal is why an installation cannot work.
type Refusal struct{ Why, Hint string }

func (r *Refusal) Error() string { return r.Why }

// Check returns a Refusal if nixos-anywhere could begin on a host of this kind, but not finish. erase: the disks are not formatted yet.
func (j *Job) Check(ctx context.Context, kind string, erase bool) error {
	if j.Host.Settings.Install.With == "" {
		return nil
	}
	return j.Host.Step(ctx, "install.check", j.Host.Limits.Command, func(ctx context.Context) error {
		err := j.checkFiles(ctx)
		if err == nil && erase {
			err = j.checkEncryption(ctx, kind)
		}
		if err == nil {
			err = j.checkLogin(ctx, kind)
		}
		return err
	})
}

// checkLogin returns a Refusal if OpenSSH cannot log in without asking. nixos-anywhere would try again forever.
func (j *Job) checkLogin(ctx context.Context, kind string) error {
	first := "kexec"
	if kind == Installer {
		first = "disko"
	}
	user, err := j.login(ctx, first)
	if err != nil {
		return err
	}
	return j.Host.Conn().WithSSH(ctx, 0, func(dir string) error {
		out, err := exec.CommandContext(ctx, "/bin/sh", filepath.Join(dir, "ssh"), user+"@"+nodeName, "true").CombinedOutput()
		if err == nil || ctx.Err() != nil {
			return context.Cause(ctx)
		}
		return &Refusal{
			fmt.Sprintf("nixos-anywhere could not log in as %q: %s", user, tfhosts.Printable(host.Tail(out, 1))),
			"if your key has a passphrase, load it with ssh-add; in an installer, sshd must also accept keys for root",
		}
	})
}

// checkFiles returns a Refusal if a file in the arguments of nixos-anywhere is missing, or would replace the host key.
func (j *Job) checkFiles(ctx context.Context) error {
	for _, flag := range j.Host.Settings.Install.Flags() {
		isFile := flag.Name == "--disk-encryption-keys" || flag.Name == "--extra-files" ||
			flag.Name == "--kexec" && !strings.Contains(flag.Values[0], "://")
		if !isFile {
			continue
		}
		file := flag.Values[len(flag.Values)-1]
		if !filepath.IsAbs(file) {
			file = filepath.Join(j.Dir, file)
		}
		if err := checkFile(file, flag.Name == "--extra-files"); err != nil {
			return &Refusal{fmt.Sprintf("cannot use %s: %v", flag.Name, err), "create it, or correct install.args; a relative path starts in the directory of the setup"}
		}
		if flag.Name == "--disk-encryption-keys" {
			if err := checkDiskKey(file); err != nil {
				return &Refusal{fmt.Sprintf("cannot use %s: %v", flag.Name, err), "write the key of the disk to this file"}
			}
		}
		if flag.Name == "--extra-files" {
			if err := j.checkHostKeys(ctx, file); err != nil {
				return err
			}
		}
	}
	return nil
}

// checkDiskKey fails if a regular file has only white space, which would become the passphrase of the disk.
func checkDiskKey(file string) error {
	info, err := os.Stat(file)
	if err != nil || !info.Mode().IsRegular() {
		return err
	}
	content, err := os.ReadFile(file)
	if err == nil && strings.TrimSpace(string(content)) == "" {
		return fmt.Errorf("the key in %q is empty", file)
	}
	return err
}

// checkFile does not open the file, because a named pipe can be read only once.
func checkFile(file string, wantDir bool) error {
	switch info, err := os.Stat(file); {
	case err != nil:
		return err
	case wantDir && !info.IsDir():
		return fmt.Errorf("%q is not a directory", file)
	case !wantDir && info.IsDir():
		return fmt.Errorf("%q is a directory", file)
	case info.Mode().IsRegular() && info.Size() == 0:
		return fmt.Errorf("%q is empty", file)
	}
	return nil
}

// checkHostKeys returns a Refusal if the files below root would give the new system another host key.
func (j *Job) checkHostKeys(ctx context.Context, root string) error {
	want := strings.Fields(j.Host.Conn().HostKey())
	for _, key := range j.Config.HostKeys {
		file := filepath.Join(root, key.Path)
		if _, err := os.Stat(file); err != nil || !strings.Contains(want[0], key.Type) {
			continue
		}
		public, err := exec.CommandContext(ctx, "ssh-keygen", "-y", "-P", "", "-f", file).Output()
		if err != nil || !slices.Contains(strings.Fields(string(public)), want[1]) {
			return &Refusal{
				fmt.Sprintf("--extra-files would replace the host key with %q, so tf-hosts could not log in to the new system", file),
				`remove that file, and give sops-nix or agenix an age key with the setting "keys"; or first make it the host key of the running host, and pin it in host_key`,
			}
		}
	}
	return nil
}

// checkEncryption returns a Refusal if disko would lack a password. disko erases the disks before it needs one, and takes a missing
// answer or file for an empty password. kind is the kind of the host.
func (j *Job) checkEncryption(ctx context.Context, kind string) error {
	for _, volume := range j.Config.Encrypted {
		if volume.Asks {
			return &Refusal{
				fmt.Sprintf("disko would ask for the password of %q, but nixos-anywhere has no terminal", volume.Name),
				`in disko, set passwordFile = "/tmp/disk.key" for LUKS, or keylocation = "file:///tmp/disk.key" for ZFS; then ` + sendKey("/tmp/disk.key"),
			}
		}
		for _, file := range volume.Files {
			if isProvided(j.Host.Settings.Install, j.Config, file) {
				continue
			}
			if kind == Installer { // otherwise, kexec loses the file
				_, err := j.Host.Ask(ctx, `test -s "$1"`, nil, file)
				if err == nil {
					continue
				}
				if host.ExitCode(err) == 0 {
					return err
				}
			}
			return &Refusal{fmt.Sprintf("disko reads the key of %q from %s, which the installer would not have", volume.Name, file), sendKey(file)}
		}
	}
	return nil
}

func sendKey(file string) string {
	return fmt.Sprintf(`add "--disk-encryption-keys", %q, "LOCAL_FILE" to install.args`, file)
}

// isProvided reports whether a key file is sent to the installer, is a device or a store path, or may be created by a hook.
func isProvided(in *tfhosts.Install, config nix.Installation, file string) bool {
	sends := func(flag tfhosts.InstallFlag) bool {
		return flag.Name == "--disk-encryption-keys" && path.Clean(flag.Values[0]) == path.Clean(file)
	}
	creates := func(hook string) bool { return strings.Contains(hook, file) }
	isDevice := strings.HasPrefix(file, "/dev/") && !strings.HasPrefix(file, "/dev/shm/")
	return isDevice || strings.HasPrefix(file, nix.DefaultStore+"/") || slices.ContainsFunc(in.Flags(), sends) || slices.ContainsFunc(config.Hooks, creates)
}
