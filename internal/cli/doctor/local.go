package doctor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"al.essio.dev/pkg/shellescape"
	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"
	"golang.org/x/sys/unix"

	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/bootstrap/tofudir"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
	"fediversity.eu/tf-hosts/runner"
)

func (r *run) checkEnviron(context.Context) {
	if err := tofudir.CheckEnviron(r.Environ); err != nil {
		r.add("environment", Fail, err.Error(), subject{run: r}.hintOf(err, "unset these variables"))
		return
	}
	r.add("environment", OK, "no variable interferes with OpenTofu", "")
}

func (r *run) checkTofu(ctx context.Context) {
	find := r.Engine
	engine, err := tofu.Find(ctx, find)
	switch {
	case errors.Is(err, tofu.ErrNoEngine) && find.Explicit == "" && !find.NoDownload:
		r.add("tofu", OK, "not installed; the first run downloads version "+tofu.Pinned, "")
		return
	case err != nil:
		r.add("tofu", Fail, err.Error(), "install OpenTofu 1.12 or newer, or set its path: export TF_HOSTS_TOFU=/path/to/tofu")
		return
	}
	r.add("tofu", OK, fmt.Sprintf("version %s at %s", engine.Version, engine.Path), "")
}

func (r *run) checkNix(ctx context.Context) {
	if r.Setup != nil && len(r.Setup.Nodes) == 0 {
		return // circuits do not need it
	}
	const install = "install Nix 2.18 or newer: https://nixos.org/download"
	version, err := r.Nix.Version(ctx)
	if err != nil {
		hint := install
		if !errors.Is(err, nix.ErrNotInstalled) {
			hint = "see its error: nix --version"
		}
		r.add("nix", Fail, err.Error(), hint)
		return
	}
	if olderThan(version, 2, 8) { // the oldest client that copying is tested with
		r.add("nix", Fail, fmt.Sprintf("version %s; at least 2.8 is required", version), install)
		return
	}
	if err := r.Nix.CanEvaluate(ctx); err != nil {
		r.add("nix", Fail, fmt.Sprintf("version %s: %v", version, err), "see its error: nix-instantiate --eval -E '1 + 1'")
		return
	}
	if olderThan(version, 2, 18) { // lib/minfeatures.nix of nixpkgs
		r.add("nix", Warn, fmt.Sprintf("version %s; current nixpkgs needs 2.18 or newer", version), install)
		return
	}
	r.add("nix", OK, "version "+version, "")
}

// olderThan compares versions such as "2.8.0" and "2.31pre2025…". A version that cannot
// be read is not older.
func olderThan(version string, major, minor int) bool {
	var gotMajor, gotMinor int
	if _, err := fmt.Sscanf(version, "%d.%d", &gotMajor, &gotMinor); err != nil {
		return false
	}
	return gotMajor < major || gotMajor == major && gotMinor < minor
}

// checkSSH checks whether OpenSSH's configuration has any effect on the nodes.
func (r *run) checkSSH(ctx context.Context) {
	if r.Setup == nil || len(r.Setup.Nodes) == 0 {
		return
	}
	if err := r.Pool.CheckOpenSSH(ctx); err != nil {
		r.add("openssh", Warn, fmt.Sprintf("the OpenSSH configuration is not used, only ssh_opts: %v", err),
			"to use ~/.ssh/config, install OpenSSH's client (apt-get install openssh-client) and run as a user that has an entry in /etc/passwd")
		return
	}
	r.add("openssh", OK, "the OpenSSH configuration is used", "")
}

// checkInstallers only warns, because a host that has NixOS does not need its installer.
func (r *run) checkInstallers(context.Context) {
	for name, l := range r.links {
		if in := l.node.Settings.Install; in == nil {
			continue
		} else if err := runner.FindInstaller(r.Setup.Dir, in); err != nil {
			r.add("node "+name+" install", Warn, err.Error(), "install it, or correct the setting \"install\"; for nixos-anywhere: nix shell nixpkgs#nixos-anywhere")
		} else {
			r.add("node "+name+" install", OK, "the installer is available", "")
		}
	}
}

func (r *run) checkSetup(context.Context) {
	if r.SetupErr == nil {
		if r.Setup != nil {
			r.add("setup", OK, fmt.Sprintf("%s: %s", r.Setup.Path, english.Plural(len(r.Setup.Nodes), "node", "")), "")
		}
		return
	}
	var problems *setup.ProblemsError
	if !errors.As(r.SetupErr, &problems) {
		r.add("setup", Fail, r.SetupErr.Error(), subject{run: r}.hintOf(r.SetupErr, "fix the file that the error names"))
		return
	}
	for _, p := range problems.Problems {
		hint := cmp.Or(p.Hint, r.text(tfhosts.Advise("correct it in "+problems.Path+"; the schema", tfhosts.Cmd("schema"))))
		r.add("setup", Fail, p.Path+": "+p.Text, hint)
	}
}

// Free space that the working directory needs for states, plans and the journal.
const (
	dirWarn = 100 << 20
	dirFail = 10 << 20
)

func (r *run) checkWorkDir(context.Context) {
	if r.Setup == nil {
		return
	}
	workDir := workdir.Path(r.StateDir, r.Setup.Backend.Address)
	dir := workDir
	info, err := os.Stat(dir)
	there := err == nil
	for errors.Is(err, fs.ErrNotExist) && dir != filepath.Dir(dir) {
		dir = filepath.Dir(dir)
		info, err = os.Stat(dir)
	}
	access := unix.Access(dir, unix.W_OK|unix.X_OK)
	elsewhere := "make it writable for this user, or use another directory: export BOOTSTRAP_STATE_DIR=/path"
	switch {
	case err != nil:
		r.add("workdir", Fail, err.Error(), elsewhere)
		return
	case !info.IsDir():
		r.add("workdir", Fail, dir+" is not a directory", elsewhere)
		return
	case access != nil:
		r.add("workdir", Fail, fmt.Sprintf("%s is not writable: %v", dir, access), elsewhere)
		return
	case !there:
		r.add("workdir", OK, fmt.Sprintf("%s will be created by the first run", workDir), "")
	case info.Mode().Perm()&0o077 != 0:
		r.add("workdir", Warn, fmt.Sprintf("%s has mode %04o, so others can read the states in it", dir, info.Mode().Perm()), "chmod 700 "+shellescape.Quote(dir))
	default:
		r.add("workdir", OK, dir, "")
	}
	r.checkFree("workdir space", dir)
	var st unix.Statfs_t
	if unix.Statfs(dir, &st) == nil && st.Flags&noExec != 0 {
		r.add("workdir programs", Warn, fmt.Sprintf("%s is on a file system with noexec: the providers of circuits cannot run there", dir),
			"mount it without noexec, or use another directory: export BOOTSTRAP_STATE_DIR=/path")
	}
	if there {
		r.checkLedger(workDir)
	}
}

func (r *run) checkFree(check, dir string) {
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil {
		r.add(check, Fail, fmt.Sprintf("reading the free space of %q: %v", dir, err), "df -h "+shellescape.Quote(dir))
		return
	}
	free := st.Bavail * uint64(st.Bsize)
	level := OK
	switch {
	case free < dirFail:
		level = Fail
	case free < dirWarn:
		level = Warn
	}
	r.add(check, level, humanize.IBytes(free)+" free", "free some space: df -h "+shellescape.Quote(dir))
}

func (r *run) checkLedger(workDir string) {
	w, err := state.ExamineWorkDir(workDir, r.Setup.Backend.Address)
	if err != nil {
		r.add("state location", Fail, err.Error(), subject{run: r}.hintOf(err, "see who can read it: ls -l "+shellescape.Quote(workDir)))
		return
	}
	switch w.Mode {
	case state.ModeBootstrapping:
		hint := r.text(tfhosts.Advise("", tfhosts.Cmd("state migrate")))
		if r.SelfBackend || r.Setup.Bootstrap {
			hint = r.text(tfhosts.Advise("", tfhosts.Cmd("apply").With("BOOTSTRAP", "1")))
		}
		r.add("state location", Warn, "the move to the backend is not complete: the state is still local", hint)
	case state.ModeDetached:
		r.add("state location", Warn, "a destroy has moved the state from the backend to this machine", r.text(tfhosts.Advise("deploy the backend again", tfhosts.Cmd("apply").With("BOOTSTRAP", "1")).
			Advise("or finish the destroy", tfhosts.Cmd("destroy"))))
	case "":
		r.add("state location", OK, "no run on this machine has used the state yet", "")
	default:
		where := "the state is on the backend"
		if r.Setup.IsLocal() {
			where = "the state is on this machine"
		}
		r.add("state location", OK, where, "")
	}
	if w.Holder != "" {
		r.add("workdir lock", Warn, "held by "+w.Holder, "wait for it to end")
	} else {
		r.add("workdir lock", OK, "free", "")
	}
	switch {
	case w.Holder != "": // the newest state of a running verb is in the journal
	case len(w.Waiting) > 0:
		r.add("unsaved states", Warn, fmt.Sprintf("%s not stored on the backend: %s", english.Plural(len(w.Waiting), "state", ""), strings.Join(w.Waiting, ", ")),
			r.text(tfhosts.Advise("the next apply stores it first, or explains a conflict", tfhosts.Cmd("apply"))))
	default:
		r.add("unsaved states", OK, "every state is stored", "")
	}
}
