package fleettest

import (
	"cmp"
	"context"
	"crypto/sha256"
	_ "embed"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"

	"github.com/gofrs/flock"
)

const (
	suite         = "trixie"
	imagePackages = "systemd,systemd-sysv,dbus,openssh-server,iproute2,ca-certificates,sudo,perl"
	defaultMirror = "http://deb.debian.org/debian"
)

//go:embed image/layer.sh
var layerScript string

// image has the read-only layers below a host.
type image struct {
	base     string // Debian
	layer    string // makes Debian look like NixOS, with a first system closure
	packages string // additional packages; empty if there are none
	disk     string // instead of the layers, for a virtual machine
}

// lower returns the layers in the form that overlayfs needs, the topmost one first.
func (img image) lower() string {
	layers := []string{img.packages, img.layer, img.base}
	return strings.Join(slices.DeleteFunc(layers, func(dir string) bool { return dir == "" }), ":")
}

func hashOf(parts ...string) string {
	sum := sha256.Sum256([]byte(strings.Join(parts, "\x00")))
	return hex.EncodeToString(sum[:6])
}

func imageIn(cache, suite string) (image, error) {
	c, err := baseClosureText()
	if err != nil {
		return image{}, err
	}
	return image{
		base:  filepath.Join(cache, "image", suite+"-"+hashOf(suite, imagePackages)),
		layer: filepath.Join(cache, "image", "layer-"+hashOf(suite, imagePackages, layerScript, c)),
	}, nil
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

// haveBase reports whether the part of the image exists that needs a package mirror.
func haveBase(cache string) bool {
	img, err := imageIn(cache, suite)
	return err == nil && exists(img.base)
}

// EnsureImage builds the base image in the cache directory if it is missing. This takes about a
// minute and 490 MB. It needs root, debootstrap and the package mirror in the machine's apt
// sources. Two callers may run at once. A failed build leaves no image behind.
func EnsureImage(ctx context.Context, cfg Config) error {
	cfg, err := cfg.complete()
	if err != nil {
		return err
	}
	_, err = ensureImage(ctx, cfg, suite, nil)
	return err
}

// ensureImage builds the missing layers of an image with these packages.
func ensureImage(ctx context.Context, cfg Config, suite string, packages []string) (image, error) {
	img, err := imageIn(cfg.CacheDir, suite)
	if err != nil {
		return img, err
	}
	lower, names := img.lower(), slices.Sorted(slices.Values(packages))
	if len(names) > 0 {
		img.packages = filepath.Join(filepath.Dir(img.base), "packages-"+hashOf(append([]string{filepath.Base(img.layer), packagesScript}, names...)...))
	}
	if exists(img.base) && exists(img.layer) && (len(names) == 0 || exists(img.packages)) {
		return img, nil // without the lock, which the build of another image holds for minutes
	}
	unlock, err := lockDir(filepath.Dir(img.base))
	if err != nil {
		return img, err
	}
	defer unlock()
	if !exists(img.base) {
		cfg.Events.Step("image.base", "building the base image of the hosts (Debian "+suite+"); about a minute, once")
		if err := buildAtomically(img.base, func(dir string) error { return buildBase(ctx, suite, dir) }); err != nil {
			return img, fmt.Errorf("building base image %q: %w", img.base, err)
		}
	}
	if !exists(img.layer) {
		cfg.Events.Step("image.layer", "preparing the first system of the hosts")
		if err := buildAtomically(img.layer, func(dir string) error { return buildLayer(ctx, img.base, dir) }); err != nil {
			return img, fmt.Errorf("building image layer %q: %w", img.layer, err)
		}
	}
	if len(names) > 0 && !exists(img.packages) {
		cfg.Events.Step("image.packages", "installing "+strings.Join(names, ", ")+" for the hosts, once")
		if err := buildAtomically(img.packages, func(dir string) error { return inOverlay(ctx, lower, dir, packagesScript, names...) }); err != nil {
			return img, fmt.Errorf("building image layer %q: %w", img.packages, err)
		}
	}
	return img, nil
}

// buildAtomically calls build with a temporary directory, and renames it to dir if build succeeds.
// So dir is complete if it exists.
func buildAtomically(dir string, build func(dir string) error) error {
	tmp, err := os.MkdirTemp(filepath.Dir(dir), ".building-")
	if err != nil {
		return err
	}
	err = os.Chmod(tmp, 0o755)
	if err == nil {
		err = build(tmp)
	}
	if err == nil {
		err = os.Rename(tmp, dir)
	}
	if err != nil {
		return errors.Join(err, os.RemoveAll(tmp))
	}
	return nil
}

func buildBase(ctx context.Context, suite, dir string) error {
	if _, err := command(ctx, "debootstrap", "--variant=minbase", "--include="+imagePackages, suite, dir, mirror()); err != nil {
		return err
	}
	// In the list of debootstrap, nix-bin would fail on libdbd-sqlite3-perl.
	_, err := command(ctx, "chroot", dir, "sh", "-ec",
		`export DEBIAN_FRONTEND=noninteractive; apt-get install -y -qq --no-install-recommends nix-bin; apt-get clean`)
	return err
}

// buildLayer runs layer.sh in the base image, and saves the changes in dir.
func buildLayer(ctx context.Context, base, dir string) error {
	closureDir := filepath.Join(dir, "usr/share/tf-hosts/base")
	if _, err := NewClosure(closureDir, baseClosure()); err != nil {
		return err
	}
	if err := os.WriteFile(filepath.Join(dir, "usr/share/tf-hosts/layer.sh"), []byte(layerScript), 0o644); err != nil {
		return err
	}
	return inOverlay(ctx, base, dir, `exec sh -e /usr/share/tf-hosts/layer.sh`)
}

// packagesScript installs packages into an image that is not running.
const packagesScript = `export PATH=/usr/sbin:/usr/bin:/sbin:/bin DEBIAN_FRONTEND=noninteractive
apt-get update -qq
apt-get install -y -qq --no-install-recommends "$@"
apt-get clean
rm -rf /var/lib/apt/lists/*`

// inOverlay runs a script in an image that consists of the layers lower, and saves the changes in
// dir.
func inOverlay(ctx context.Context, lower, dir, script string, args ...string) error {
	tmp, err := os.MkdirTemp(filepath.Dir(dir), ".building-work-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(tmp) }()
	for _, d := range []string{"work", "root"} {
		if err := os.Mkdir(filepath.Join(tmp, d), 0o755); err != nil {
			return err
		}
	}
	// Use a separate mount namespace, so that nothing stays mounted after an error.
	_, err = command(ctx, append([]string{
		"unshare", "--mount", "--propagation", "private", "sh", "-ec",
		`mount -t overlay overlay -o "lowerdir=$1,upperdir=$2,workdir=$3/work" "$3/root"
		mount -t proc proc "$3/root/proc"
		mount --rbind /dev "$3/root/dev" # nix builds on a pseudo terminal
		root=$3/root script=$4
		shift 4
		exec chroot "$root" sh -ec "$script" sh "$@"`, "sh", lower, dir, tmp, script,
	}, args...)...)
	return err
}

// mirror returns the package mirror in the machine's apt sources: the first one that serves Debian
// itself.
func mirror() string {
	files, _ := filepath.Glob("/etc/apt/sources.list.d/*") // the pattern is valid
	for _, name := range append([]string{"/etc/apt/sources.list"}, files...) {
		text, _ := os.ReadFile(name) // a file that cannot be read names no mirror
		if uri := mirrorIn(string(text)); uri != "" {
			return uri
		}
	}
	return defaultMirror
}

// mirrorIn finds a mirror of Debian in an apt source file of either format.
func mirrorIn(text string) string {
	for line := range strings.Lines(text) {
		fields := strings.Fields(line)
		if len(fields) < 2 || (fields[0] != "deb" && fields[0] != "URIs:") {
			continue
		}
		for _, f := range fields[1:] {
			if strings.HasPrefix(f, "http") && strings.HasSuffix(strings.TrimSuffix(f, "/"), "/debian") {
				return f
			}
		}
	}
	return ""
}

// lockDir creates a directory if it is missing, and takes its lock. The kernel releases it when the process ends.
func lockDir(dir string) (unlock func(), err error) {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, err
	}
	lock := flock.New(filepath.Join(dir, ".lock"))
	if err := lock.Lock(); err != nil {
		return nil, fmt.Errorf("locking %q: %w", dir, err)
	}
	return func() { _ = lock.Unlock() }, nil
}

// missingTools returns the commands that the hosts need and that this machine does not have.
func missingTools() []string {
	dirs := append(filepath.SplitList(os.Getenv("PATH")), "/usr/sbin", "/sbin")
	isInstalled := func(tool string) bool {
		return slices.ContainsFunc(dirs, func(dir string) bool {
			st, err := os.Stat(filepath.Join(dir, tool))
			return err == nil && st.Mode()&0o111 != 0
		})
	}
	return slices.DeleteFunc([]string{"systemd-nspawn", "ip", "unshare", "nsenter", "ssh-keygen"}, isInstalled)
}

// nixSystem returns Nix's name for the platform on which this program runs.
func nixSystem() string {
	names := map[string]string{"amd64": "x86_64", "arm64": "aarch64"}
	return cmp.Or(names[runtime.GOARCH], runtime.GOARCH) + "-" + runtime.GOOS
}
