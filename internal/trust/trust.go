// Package trust checks that other users of this machine cannot change the files that decide what tf-hosts runs.
package trust

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"

	"al.essio.dev/pkg/shellescape"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Check returns an error if another user can write or replace one of the files or directories. For a path that does not
// exist yet, it checks the directories above it.
func Check(paths ...string) error {
	for _, path := range paths {
		path, err := filepath.Abs(path)
		if err == nil {
			err = check(path, false)
		}
		if err != nil {
			return tfhosts.WithExit(tfhosts.ExitUsage, "", err)
		}
	}
	return nil
}

// check checks a path and the directories above it. isAbove is set for these directories.
func check(path string, isAbove bool) error {
	if parent := filepath.Dir(path); parent != path {
		if err := check(parent, true); err != nil {
			return err
		}
	}
	info, err := os.Lstat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, fs.ErrPermission), errors.Is(err, syscall.ENOTDIR):
		return nil // nothing can be read from there, and whoever needs the path reports that
	case err != nil:
		return err
	}
	mode, stat := info.Mode(), info.Sys().(*syscall.Stat_t)
	switch {
	case !isTrusted(stat.Uid):
		return fmt.Errorf("%s belongs to another user (uid %d), who could run commands as you; use a path that belongs to you", path, stat.Uid)
	case mode&fs.ModeSymlink != 0:
		target, err := filepath.EvalSymlinks(path)
		if err != nil {
			return fmt.Errorf("following the link %q: %w", path, err)
		}
		return check(target, isAbove)
	case isAbove && mode&fs.ModeSticky != 0: // as in /tmp, others cannot replace what is there
	case mode&0o002 != 0, mode&0o020 != 0 && !isAbove && (!mode.IsDir() || !isOwnGroup(stat.Gid)):
		return fmt.Errorf("other users can write to %s, and so run commands as you; use another path, or check its content and run: chmod go-w %s", path, shellescape.Quote(path))
	}
	return nil
}

// isTrusted reports whether a user controls this account anyway. The home directory belongs to somebody else after
// "sudo -E" and in many containers, and so does / in a user namespace.
func isTrusted(uid uint32) bool {
	return uid == 0 || int(uid) == os.Geteuid() || slices.ContainsFunc([]string{"/", os.Getenv("HOME")}, func(dir string) bool {
		info, err := os.Stat(dir)
		return err == nil && info.Sys().(*syscall.Stat_t).Uid == uid
	})
}

// isOwnGroup reports whether a group is the personal group of an ordinary user. Systems with such groups use umask 002.
func isOwnGroup(gid uint32) bool {
	me, err := user.Current()
	if err != nil || gid == 0 || me.Gid != strconv.Itoa(int(gid)) {
		return false
	}
	group, err := user.LookupGroupId(me.Gid)
	return err == nil && group.Name == me.Username
}

// CheckOwn refuses a directory of another user, with the exit code 64. The files of this run would break that user's next one. Under sudo or
// doas, it also refuses to create the directory inside one of another user.
func CheckOwn(dir string) error {
	info, err := os.Stat(dir)
	actsForUser := os.Geteuid() == 0 && os.Getenv("SUDO_USER")+os.Getenv("DOAS_USER") != ""
	if errors.Is(err, fs.ErrNotExist) && actsForUser && filepath.Dir(dir) != dir {
		return CheckOwn(filepath.Dir(dir))
	}
	if info == nil { // whoever needs it reports the error
		return nil
	}
	owner := int(info.Sys().(*syscall.Stat_t).Uid)
	if owner == os.Geteuid() {
		return nil
	}
	hint := tfhosts.Say("run tf-hosts as that user, without sudo; it calls sudo itself where it needs root")
	if owner == 0 {
		hint = tfhosts.Advise("if a run with sudo has created it, take it back", tfhosts.Shell(fmt.Sprintf("sudo chown -R %d %s", os.Geteuid(), shellescape.Quote(dir))))
	}
	return tfhosts.WithExit(tfhosts.ExitUsage, hint, fmt.Errorf("%s belongs to another user (uid %d); nothing was written", dir, owner))
}
