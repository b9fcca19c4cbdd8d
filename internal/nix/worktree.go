package nix

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
)

// If Nix 2.34 and newer take a work tree for clean, their metadata describes the commit, but they evaluate the work tree. The
// two differ after "git-crypt unlock", after a pull in a submodule, and with assume-unchanged. So the key of the cache also
// has the files themselves.

// timestampStep is the coarsest resolution of the times of files, which is FAT's. A second write within it can leave them unchanged.
const timestampStep = 2 * time.Second

// hashWorkTree returns a hash of the names, types and contents of the files that Git tracks in the repository at top and in its
// submodules. It reads the contents only if lstat shows a change since an earlier call with the same cacheDir.
func hashWorkTree(ctx context.Context, cacheDir, top string, now time.Time) (string, error) {
	files, err := trackedFiles(ctx, top)
	if err != nil {
		return "", err
	}
	stamp, lastChange := stampOf(files)
	if entry, _ := readCached(cacheDir, stamp); entry.WorkTree != "" {
		return entry.WorkTree, nil
	}
	hash, err := hashFiles(ctx, files)
	if err == nil && now.Sub(lastChange) > timestampStep {
		_ = writeCached(cacheDir, stamp, cached{WorkTree: hash}) // remember reports a cache that cannot be written
	}
	return hash, err
}

// trackedFile is an entry of Git's index.
type trackedFile struct {
	path string
	// commit is the staged commit of a submodule, and empty for other entries.
	commit string
	// stat is zero if the work tree lacks the file.
	stat unix.Stat_t
}

// otherRepository matches the variables with which Git points a hook to its repository. They are wrong for an input or a submodule.
var otherRepository = regexp.MustCompile(`^GIT_(DIR|WORK_TREE|INDEX_FILE)=`)

// trackedFiles lists the repository at top and its submodules. --recurse-submodules would leave out those that are not active.
func trackedFiles(ctx context.Context, top string) ([]trackedFile, error) {
	cmd := exec.CommandContext(ctx, "git", "-C", top, "ls-files", "-z", "--stage")
	cmd.Env = slices.DeleteFunc(os.Environ(), otherRepository.MatchString)
	index, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("running git ls-files in %q: %w", top, cmp.Or(ctx.Err(), err))
	}
	entries := strings.Split(string(index), "\x00")
	files := make([]trackedFile, 0, len(entries))
	for _, entry := range entries[:len(entries)-1] {
		staged, name, _ := strings.Cut(entry, "\t")
		f := trackedFile{path: filepath.Join(top, name)}
		if err := unix.Lstat(f.path, &f.stat); err != nil && !errors.Is(err, unix.ENOENT) && !errors.Is(err, unix.ENOTDIR) {
			return nil, fmt.Errorf("reading %q: %w", f.path, err)
		}
		if commit, isSubmodule := strings.CutPrefix(staged, submoduleMode); isSubmodule {
			f.commit = commit
		}
		files = append(files, f)
		if f.commit != "" && !isMissing(filepath.Join(f.path, ".git")) {
			inner, err := trackedFiles(ctx, f.path)
			if err != nil {
				return nil, err
			}
			files = append(files, inner...)
		}
	}
	return files, nil
}

// submoduleMode begins the line of a submodule in "git ls-files --stage".
const submoduleMode = "160000 "

// stampOf returns a hash of what lstat has reported, and the time of the last change. Unlike the mtime, no program can set the ctime.
func stampOf(files []trackedFile) (stamp string, lastChange time.Time) {
	sum := sha256.New()
	var last int64
	for _, f := range files {
		sum.Write(fmt.Appendln(nil, f.path, "\x00", f.commit, f.stat.Ino, f.stat.Mode, f.stat.Size, f.stat.Mtim.Nano(), f.stat.Ctim.Nano()))
		last = max(last, f.stat.Ctim.Nano())
	}
	return hex.EncodeToString(sum.Sum(nil)), time.Unix(0, last)
}

// hashFiles reads files on all cores, and returns one hash for them.
func hashFiles(ctx context.Context, files []trackedFile) (string, error) {
	parts := make([]string, len(files))
	var reading errgroup.Group
	reading.SetLimit(runtime.GOMAXPROCS(0))
	for i, f := range files {
		reading.Go(func() error {
			if ctx.Err() != nil {
				return context.Cause(ctx)
			}
			content, err := f.content()
			parts[i] = f.path + "\x00" + f.commit + "\x00" + content
			return err
		})
	}
	if err := reading.Wait(); err != nil {
		return "", err
	}
	return keyOf(parts...), nil
}

// content returns a short text for what Nix can see of a file: its type, whether it is executable, and its bytes or its target.
func (f trackedFile) content() (string, error) {
	switch kind := f.stat.Mode & unix.S_IFMT; kind {
	case unix.S_IFLNK:
		target, err := os.Readlink(f.path)
		return "link " + target, err
	case unix.S_IFREG:
		file, err := os.Open(f.path)
		if err != nil {
			return "", err
		}
		sum := sha256.New()
		_, err = io.CopyN(sum, file, f.stat.Size)
		return fmt.Sprintf("file %o %x", f.stat.Mode&unix.S_IXUSR, sum.Sum(nil)), errors.Join(err, file.Close())
	default:
		return fmt.Sprintf("type %o", kind), nil
	}
}
