package fleettest

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"time"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Config describes the hosts to boot. The zero Config boots one host.
type Config struct {
	// Hosts has the settings of each host. For hosts with default settings, use the function
	// [Hosts].
	Hosts []HostConfig
	// CacheDir contains the base image and the files of running hosts. The default is [CacheDir].
	// It must not be on an overlay file system.
	CacheDir string
	// Events gets a message before slow steps, such as booting the hosts.
	Events tfhosts.Events
}

// HostConfig describes a host. The zero value is a host that looks like NixOS and lets root log in
// with a key.
type HostConfig struct {
	// Name has at most 20 letters, digits and dashes. The default is "h1", "h2", … by position.
	Name string
	// Users are created in addition to root. The key of the fleet can log in as each of them.
	Users []User
	// StoreMiB puts /nix/store on a file system of this size, for tests of a full disk, unless it
	// is 0. The base system needs less than 1 MiB of it.
	StoreMiB int
	// DurableStore puts /nix/store directly on the file system of CacheDir, for measurements. Otherwise, a host
	// ignores syncs.
	DurableStore bool
	// Delay is added to each frame to the host and from it, so a round trip takes twice as long.
	Delay time.Duration
	// NetAdmin lets the host change its own network (CAP_NET_ADMIN).
	NetAdmin bool
	// RSAHostKey adds an RSA host key to the ed25519 and ECDSA keys.
	RSAHostKey bool
	// NoPenalties turns off PerSourcePenalties in sshd. By default they are on, as on any current
	// host, and lock out a deployer that connects too often.
	NoPenalties bool
	// SSHDConfig is added to the host's sshd_config.
	SSHDConfig string
	// Image is the release of Debian and its packages.
	Image Image
	// System is the store path, on this machine, of a NixOS system with boot.isContainer. The host
	// then contains only the closure of that system and nothing of Debian. It boots the init of the
	// system, and later boots start the system of the profile. Users, StoreMiB, Image,
	// SSHDConfig and NoPenalties do not apply, because the system contains such settings.
	System string
	// VM makes the host a virtual machine with a real kernel, which boots in this way. Its systems need
	// ClosureSpec.Boot. StoreMiB, Delay, Image and System do not apply.
	VM Loader
	// Volume gives a virtual machine a second disk, /dev/vdb, which has 16 MiB of zeros.
	Volume bool
}

// Sudo is what a user can do as root: nothing, or the end of a rule for sudo.
type Sudo string

const (
	SudoNoPassword Sudo = "NOPASSWD: ALL"
	SudoPassword   Sudo = "ALL" // with the user's password
)

// User is a user of a host, but not a trusted user of Nix.
type User struct {
	Name string
	Sudo Sudo
	// Password is for sudo and for logins. If it is empty, the user cannot use a password.
	Password string
	// Shell is the login shell, default /bin/bash.
	Shell string
}

// Hosts returns n hosts with default settings.
func Hosts(n int) []HostConfig { return make([]HostConfig, n) }

// CacheDir returns the directory for images and running hosts: $TF_HOSTS_CACHE, or tf-hosts in the
// user's cache directory.
func CacheDir() (string, error) {
	if dir := os.Getenv("TF_HOSTS_CACHE"); dir != "" {
		return filepath.Abs(dir)
	}
	dir, err := os.UserCacheDir()
	if err != nil {
		return "", fmt.Errorf("finding the cache directory: %w", err)
	}
	return filepath.Join(dir, "tf-hosts"), nil
}

// complete checks cfg and fills in the defaults.
func (cfg Config) complete() (Config, error) {
	if cfg.CacheDir == "" {
		dir, err := CacheDir()
		if err != nil {
			return cfg, err
		}
		cfg.CacheDir = dir
	}
	if cfg.Hosts == nil {
		cfg.Hosts = Hosts(1)
	}
	if len(cfg.Hosts) > maxHosts {
		return cfg, fmt.Errorf("reading fleet config: %d hosts do not fit into one subnet (at most %d)", len(cfg.Hosts), maxHosts)
	}
	cfg.Hosts = slices.Clone(cfg.Hosts)
	goodName := regexp.MustCompile(`^[a-z][a-z0-9-]{0,19}$`)
	seen := make(map[string]bool)
	var errs []error
	for i := range cfg.Hosts {
		h := &cfg.Hosts[i]
		h.Name = cmp.Or(h.Name, "h"+strconv.Itoa(i+1))
		if !goodName.MatchString(h.Name) {
			errs = append(errs, fmt.Errorf("reading fleet config: invalid host name %q", h.Name))
		}
		if seen[h.Name] {
			errs = append(errs, fmt.Errorf("reading fleet config: two hosts named %q", h.Name))
		}
		seen[h.Name] = true
		if _, ok := recipes()[h.Image]; !ok {
			errs = append(errs, fmt.Errorf("reading fleet config: host %q: unknown image %q", h.Name, h.Image))
		}
		if h.System != "" && (len(h.Users) > 0 || h.StoreMiB > 0 || h.Image != Plain || h.SSHDConfig != "" || h.NoPenalties) {
			errs = append(errs, fmt.Errorf("reading fleet config: host %q boots a NixOS system, which has to bring its own users, packages and sshd settings", h.Name))
		}
		if h.VM != "" && (h.StoreMiB > 0 || h.Delay > 0 || h.Image != Plain || h.System != "") {
			errs = append(errs, fmt.Errorf("reading fleet config: host %q is a virtual machine, and has a setting of containers", h.Name))
		}
		for _, u := range h.Users {
			if !goodName.MatchString(u.Name) {
				errs = append(errs, fmt.Errorf("reading fleet config: host %q: invalid user name %q", h.Name, u.Name))
			}
			if u.Sudo == SudoPassword && u.Password == "" {
				errs = append(errs, fmt.Errorf("reading fleet config: host %q: user %q needs a password for sudo", h.Name, u.Name))
			}
		}
	}
	return cfg, errors.Join(errs...)
}
