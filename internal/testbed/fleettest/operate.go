package fleettest

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Exec runs a command as root in the host and returns its stdout. It uses neither the network nor
// sshd. If the command fails, the error is a *CommandError.
func (h *Host) Exec(ctx context.Context, argv ...string) (string, error) {
	return h.ExecInput(ctx, "", argv...)
}

// Shell runs a POSIX shell script as root in the host.
func (h *Host) Shell(ctx context.Context, script string) (string, error) {
	return h.ExecInput(ctx, script, "sh", "-eu")
}

// ExecInput is Exec with the stdin of the command.
func (h *Host) ExecInput(ctx context.Context, stdin string, argv ...string) (string, error) {
	h.mu.Lock()
	init, agent := h.init, h.agent
	h.mu.Unlock()
	if init == 0 {
		return "", fmt.Errorf("running %q on host %q: the host is down", argv, h.Name)
	}
	argv = append([]string{
		"env", "-i", "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/run/current-system/sw/bin", "HOME=/root", "LANG=C.UTF-8",
	}, argv...)
	var out string
	var err error
	if agent != nil {
		out, err = agent.run(ctx, stdin, argv)
	} else {
		cmd := exec.CommandContext(ctx, "nsenter", append([]string{
			"--target", strconv.Itoa(init), "--mount", "--uts", "--ipc", "--net", "--pid", "--root", "--wd", "--",
		}, argv...)...)
		cmd.Stdin = strings.NewReader(stdin)
		out, err = runCommand(cmd)
	}
	if err != nil {
		return out, fmt.Errorf("host %q: %w", h.Name, err)
	}
	return out, nil
}

// CopyIn copies files or directories of this machine to the same paths in a container.
func (h *Host) CopyIn(ctx context.Context, paths ...string) error {
	_, err := command(ctx, slices.Concat([]string{"cp", "-rL", "--parents", "-t", fmt.Sprintf("/proc/%d/root", h.initPID())}, paths)...)
	return err
}

// Inside returns the words that run a command as root in a container, in a directory. It keeps the network of this machine, so that
// it reaches the servers of a test on loopback.
func (h *Host) Inside(dir string) []string {
	return []string{"nsenter", "--target", strconv.Itoa(h.initPID()), "--mount", "--uts", "--ipc", "--pid", "--root", "--wd", "--", "env", "-C", dir}
}

// ReadFile reads a file of the host. A link to an absolute path is followed
// inside the host. Errors are those of the command cat.
func (h *Host) ReadFile(ctx context.Context, path string) (string, error) {
	return h.Exec(ctx, "cat", path)
}

// WriteFile writes a file of the host.
func (h *Host) WriteFile(ctx context.Context, path, text string, mode os.FileMode) error {
	_, err := h.ExecInput(ctx, text, "sh", "-euc", `mkdir -p "$(dirname "$1")"; cat >"$1"; chmod "$2" "$1"`, "sh", path, fmt.Sprintf("%o", mode.Perm()))
	return err
}

// System has the store paths of the systems that a host runs and boots.
type System struct {
	Running string // /run/current-system
	Profile string // /nix/var/nix/profiles/system
	Default string // the system of the next boot
	Booted  string // the system of the current boot
	Demo    string // the text of the demo service; empty if it does not run
}

// vmDefaultScript prints the system of the default entry in the files of the boot loader.
const vmDefaultScript = `entries=/boot/grub/grub.cfg
[ -e $entries ] || entries=/boot/loader/entries/$(sed -n 's/^default //p' /boot/loader/loader.conf)
sed -n 's|.* init=\([^ ]*\)/init.*|\1|p' $entries | head -n 1`

// System returns the systems of the host. The path of a system that does not exist is empty.
func (h *Host) System(ctx context.Context) (System, error) {
	bootDefault := "/boot/default"
	if h.cfg.VM != "" {
		bootDefault = `"$(` + vmDefaultScript + `)"`
	}
	out, err := h.Shell(ctx, `
		for link in /run/current-system /nix/var/nix/profiles/system `+bootDefault+` /run/booted-system; do
			readlink -f "$link" || echo
		done
		cat `+DemoFile+` 2>/dev/null || echo`)
	if err != nil {
		return System{}, err
	}
	lines := append(strings.Split(out, "\n"), "", "", "", "", "")
	return System{Running: lines[0], Profile: lines[1], Default: lines[2], Booted: lines[3], Demo: lines[4]}, nil
}

// BootID returns the kernel's identifier of the current boot.
func (h *Host) BootID(ctx context.Context) (string, error) {
	out, err := h.Exec(ctx, "cat", "/proc/sys/kernel/random/boot_id")
	return strings.TrimSpace(out), err
}

// Cut interrupts the network between this machine and the host without notice, like a pulled cable.
func (h *Host) Cut(ctx context.Context) error {
	_, err := command(ctx, "ip", "link", "set", h.net.Link, "down")
	return err
}

// Restore ends a Cut.
func (h *Host) Restore(ctx context.Context) error {
	if _, err := command(ctx, "ip", "link", "set", h.net.Link, "up"); err != nil {
		return err
	}
	// If the last ARP request was sent during the cut, the next connection would fail with it.
	_, err := command(ctx, "ip", "neighbour", "flush", "to", h.Addr(), "nud", "incomplete")
	return err
}

// SetRate limits the traffic to the host, in bits per second. 0 removes the limit.
func (h *Host) SetRate(ctx context.Context, bitsPerSecond int) error {
	return setRate(ctx, h.net.Link, bitsPerSecond)
}

func setRate(ctx context.Context, link string, bitsPerSecond int) error {
	if bitsPerSecond == 0 {
		_, err := command(ctx, "tc", "qdisc", "del", "dev", link, "root")
		return err
	}
	_, err := command(ctx, "tc", "qdisc", "replace", "dev", link, "root", "tbf",
		"rate", fmt.Sprintf("%dbit", bitsPerSecond), "burst", "32kb", "latency", "400ms")
	return err
}

// RoundTrips returns the length of the longest chain of questions and answers between this machine and a host with a Delay so far. It
// counts TCP's handshake and segments with data, so it does not depend on the speed of the machine.
func (h *Host) RoundTrips() int { return int(h.delay.arrived[1].Load()) }

// Reboot restarts the host in an orderly way, and returns when it is up again. A host that restarts
// by itself also boots again; see WaitBoot.
func (h *Host) Reboot(ctx context.Context) error {
	n := h.Boots()
	if _, err := h.Exec(ctx, "systemctl", "reboot", "--no-block"); err != nil {
		return err
	}
	return h.WaitBoot(ctx, n+1)
}

// Boots returns how often the host has booted.
func (h *Host) Boots() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.boots
}

// WaitBoot returns when the host has finished its boot number n. A virtual machine may also have
// finished a later one, after boot n failed.
func (h *Host) WaitBoot(ctx context.Context, n int) error {
	if h.cfg.VM != "" {
		return h.waitVM(ctx, n)
	}
	err := poll(ctx, 2*bootLimit, fmt.Sprintf("boot %d of host %q", n, h.Name), func() (bool, error) {
		h.mu.Lock()
		defer h.mu.Unlock()
		return h.boots >= n && h.init != 0 && !isClosed(h.gone), nil
	})
	if err != nil {
		return h.bootError(err)
	}
	h.mu.Lock()
	gone := h.gone
	h.mu.Unlock()
	return h.waitUp(ctx, gone)
}

// Crash stops the host at once, like a power cut, and does not start it again. Everything that the
// host has written stays, whether it was synced or not, except in a virtual machine.
func (h *Host) Crash(ctx context.Context) error {
	if h.cfg.VM != "" {
		return h.PowerCut(ctx)
	}
	h.mu.Lock()
	init, gone := h.init, h.gone
	h.mu.Unlock()
	if init == 0 || isClosed(gone) {
		return fmt.Errorf("crashing host %q: it is down", h.Name)
	}
	if err := syscall.Kill(init, syscall.SIGKILL); err != nil {
		return fmt.Errorf("crashing host %q: %w", h.Name, err)
	}
	select {
	case <-gone:
		h.mu.Lock()
		h.init = 0
		h.mu.Unlock()
		return nil
	case <-ctx.Done():
		return fmt.Errorf("crashing host %q: %w", h.Name, ctx.Err())
	}
}

// Start boots a host that is down.
func (h *Host) Start(ctx context.Context) error {
	h.mu.Lock()
	up := !isClosed(h.gone)
	h.mu.Unlock()
	if up {
		return fmt.Errorf("starting host %q: it runs", h.Name)
	}
	return h.start(ctx)
}

// WaitForUnits returns when the host has no unit that matches the pattern, for example
// "tf-hosts-*".
func (h *Host) WaitForUnits(ctx context.Context, pattern string) error {
	return poll(ctx, 5*time.Minute, "the end of the units "+pattern, func() (bool, error) {
		// Look for a process first, because systemctl takes much longer.
		running, err := filepath.Glob(fmt.Sprintf("/proc/%d/root/sys/fs/cgroup/system.slice/%s", h.initPID(), pattern))
		if err != nil || len(running) > 0 {
			return false, err
		}
		units, err := h.Exec(ctx, "systemctl", "list-units", "--plain", "--no-legend", pattern)
		if units != "" && h.cfg.VM != "" {
			return false, tfhosts.Sleep(ctx, time.Second) // leave the only processor to the units
		}
		return units == "", err
	})
}

// Console returns everything that the host has written to its console.
func (h *Host) Console() (string, error) {
	b, err := os.ReadFile(h.consoleFile())
	return string(b), err
}

// Journal returns the host's journal, oldest entries first. args are arguments of journalctl.
func (h *Host) Journal(ctx context.Context, args ...string) (string, error) {
	if _, err := h.Exec(ctx, "journalctl", "--sync"); err != nil {
		return "", err
	}
	return h.Exec(ctx, append([]string{"journalctl", "--no-pager", "--quiet", "--output=cat"}, args...)...)
}

// SSHDLog returns everything that sshd has logged since the host was created, at level VERBOSE.
func (h *Host) SSHDLog(ctx context.Context) (string, error) {
	return h.Journal(ctx, "-t", "sshd", "-t", "sshd-session", "-t", "sshd-auth")
}

// SSHCount has the numbers of connections in the log of sshd.
type SSHCount struct {
	Connections int // TCP connections
	Accepted    int // authentications by key that succeeded
}

// SSHCount counts the SSH connections to the host since it was created.
func (h *Host) SSHCount(ctx context.Context) (SSHCount, error) {
	log, err := h.SSHDLog(ctx)
	if err != nil {
		return SSHCount{}, err
	}
	count := func(prefix string) int { return strings.Count("\n"+log, "\n"+prefix) }
	return SSHCount{Connections: count("Connection from "), Accepted: count("Accepted publickey for ")}, nil
}

// addUserScript creates the user $1 with the login shell $2, the password $3 and the sudo rule $4. stdin has their
// public key. Without a password, the account would count as locked, and sshd would refuse the key too.
const addUserScript = `
useradd --create-home --shell "$2" "$1"
if [ -n "$3" ]; then printf '%s:%s\n' "$1" "$3" | chpasswd; else usermod --password '*' "$1"; fi
mkdir "/home/$1/.ssh"
cat >"/home/$1/.ssh/authorized_keys"
chown -R "$1:" "/home/$1/.ssh"
[ -z "$4" ] || printf '%s ALL=(ALL:ALL) %s\n' "$1" "$4" >"/etc/sudoers.d/$1"
`

// addUsers creates the users in the host's config.
func (h *Host) addUsers(ctx context.Context) error {
	pub, err := os.ReadFile(h.fleet.KeyFile() + ".pub")
	if err != nil {
		return err
	}
	for _, u := range h.cfg.Users {
		if _, err := h.ExecInput(ctx, string(pub), "sh", "-euc", addUserScript, "sh", u.Name, cmp.Or(u.Shell, "/bin/bash"), u.Password, string(u.Sudo)); err != nil {
			return fmt.Errorf("adding user %q: %w", u.Name, err)
		}
	}
	return nil
}

// CopyClosure copies a store path of this machine and its closure to the host's store, without the
// network.
func (h *Host) CopyClosure(ctx context.Context, path string) error {
	paths, err := nix(ctx, "nix-store", "--query", "--requisites", path)
	if err != nil {
		return fmt.Errorf("copying %q: %w", path, err)
	}
	out, err := nix(ctx, append([]string{"nix-store", "--export"}, strings.Fields(paths)...)...)
	if err != nil {
		return fmt.Errorf("copying %q: %w", path, err)
	}
	_, err = h.ExecInput(ctx, out, "env", "NIX_REMOTE=local", "nix-store", "--import")
	return err
}
