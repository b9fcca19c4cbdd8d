package fleettest

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"time"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

//go:embed boot.sh
var bootScript string

// Fleet is a set of running hosts on one bridge. Close stops them.
type Fleet struct {
	Hosts []*Host

	cfg    Config
	images []image // of each host
	dir    string
	subnet int
	bridge string

	mu     sync.Mutex // guards record
	record record

	wg sync.WaitGroup // the watchers of the hosts
}

// Start boots the hosts of cfg, and returns when each of them has finished booting and its sshd
// listens. It first removes what dead owners left behind. If an image is missing, the error is [ErrNoImage].
// After an error, nothing stays behind.
func Start(ctx context.Context, cfg Config) (*Fleet, error) {
	cfg, images, err := prepare(cfg)
	if err != nil {
		return nil, err
	}
	f := &Fleet{cfg: cfg, images: images}
	if err := f.claim(ctx); err != nil {
		return nil, err
	}
	if err := f.boot(ctx); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// prepare completes cfg, and returns the image of each host. It fails if this machine cannot boot them.
func prepare(cfg Config) (Config, []image, error) {
	cfg, err := cfg.complete()
	if err != nil {
		return cfg, nil, err
	}
	if os.Geteuid() != 0 {
		return cfg, nil, errors.New("booting hosts: root is needed")
	}
	if missing := missingTools(); len(missing) > 0 {
		return cfg, nil, fmt.Errorf("booting hosts: not installed: %q; \"make deps\" installs them", missing)
	}
	images := make([]image, len(cfg.Hosts))
	for i, hc := range cfg.Hosts {
		if images[i], err = findImage(cfg.CacheDir, hc); err != nil {
			return cfg, nil, err
		}
	}
	return cfg, images, nil
}

// claim takes a free subnet and creates the directory of the fleet.
func (f *Fleet) claim(ctx context.Context) error {
	root := filepath.Join(f.cfg.CacheDir, "fleets")
	unlock, err := lockDir(root)
	if err != nil {
		return err
	}
	defer unlock()
	if _, err := sweepLocked(ctx, root); err != nil {
		return err
	}
	owner, err := processOf(os.Getpid())
	if err != nil {
		return fmt.Errorf("reading own process: %w", err)
	}
	for n := range 256 {
		bridge := fmt.Sprintf("tfh%d", n)
		dir := filepath.Join(root, bridge)
		if exists(dir) || exists(filepath.Join("/sys/class/net", bridge)) {
			continue
		}
		if err := os.Mkdir(dir, 0o755); err != nil {
			return fmt.Errorf("creating the directory of the fleet: %w", err)
		}
		// A process with another cache directory may try to take the same subnet. The one that
		// creates the bridge gets it.
		if _, err := command(ctx, "ip", "link", "add", bridge, "address", fmt.Sprintf("02:77:00:00:%02x:01", n), "up", "type", "bridge"); err != nil {
			if errRemove := os.RemoveAll(dir); errRemove != nil {
				return errRemove
			}
			if exists(filepath.Join("/sys/class/net", bridge)) {
				continue
			}
			return fmt.Errorf("creating the bridge %q: %w", bridge, err)
		}
		f.subnet, f.bridge, f.dir = n, bridge, dir
		f.record = record{Owner: owner, Bridge: bridge, Hosts: make(map[string]hostRecord)}
		return f.record.save(dir)
	}
	return errors.New("taking a subnet: 10.77.0.0/24 to 10.77.255.0/24 are all in use")
}

// update changes the fleet's record on disk.
func (f *Fleet) update(change func(*record)) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	change(&f.record)
	return f.record.save(f.dir)
}

func (f *Fleet) boot(ctx context.Context) error {
	started := time.Now()
	f.cfg.Events.Step("hosts.boot", fmt.Sprintf("booting %d hosts", len(f.cfg.Hosts)))
	if _, err := command(ctx, "ip", "address", "add", f.Gateway()+"/24", "dev", f.bridge); err != nil {
		return err
	}
	if err := sshKey(ctx, f.KeyFile(), "ed25519", "deployer"); err != nil {
		return fmt.Errorf("creating the key of the deployer: %w", err)
	}
	if err := f.makeSystemImages(ctx); err != nil {
		return err
	}
	for i, hc := range f.cfg.Hosts {
		f.Hosts = append(f.Hosts, newHost(f, i, hc, f.images[i]))
	}
	errs := make([]error, len(f.Hosts))
	tfhosts.Each(len(f.Hosts), len(f.Hosts), func(i int) {
		if err := f.Hosts[i].create(ctx); err != nil {
			errs[i] = fmt.Errorf("booting host %q: %w", f.Hosts[i].Name, err)
		}
	})
	if err := errors.Join(errs...); err != nil {
		return err
	}
	f.cfg.Events.Step("hosts.ready", fmt.Sprintf("%d hosts are up after %.1f s", len(f.Hosts), time.Since(started).Seconds()))
	return nil
}

// Host returns the host with this name, or nil.
func (f *Fleet) Host(name string) *Host {
	for _, h := range f.Hosts {
		if h.Name == name {
			return h
		}
	}
	return nil
}

// Gateway returns the address of this machine on the fleet's network.
func (f *Fleet) Gateway() string { return fmt.Sprintf("10.77.%d.1", f.subnet) }

// SetRate limits the traffic to all hosts together, in bits per second, as the uplink of this machine would. 0 removes the limit.
func (f *Fleet) SetRate(ctx context.Context, bitsPerSecond int) error {
	return setRate(ctx, f.bridge, bitsPerSecond)
}

// Sent returns how many bytes this machine has sent to the hosts so far, with the headers of the packets.
func (f *Fleet) Sent() (int64, error) {
	text, err := os.ReadFile(filepath.Join("/sys/class/net", f.bridge, "statistics/tx_bytes"))
	if err != nil {
		return 0, err
	}
	return strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64)
}

// KeyFile returns the path of the private key that every user of every host accepts.
func (f *Fleet) KeyFile() string { return filepath.Join(f.dir, "deployer") }

// Close stops all hosts at once, like a power cut, and removes everything that the fleet set up.
func (f *Fleet) Close() error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	for _, h := range f.Hosts {
		h.end()
	}
	f.wg.Wait()
	for _, h := range f.Hosts {
		if h.delay != nil {
			_ = h.delay.close() // its network interfaces disappear, too
		}
	}
	f.mu.Lock()
	r := f.record
	f.mu.Unlock()
	if err := r.teardown(ctx); err != nil {
		return fmt.Errorf("closing fleet %q: %w", f.bridge, err)
	}
	// Lock the directory: a sweep could take a half-removed one for one that was just created, and
	// remove it at the same time.
	unlock, err := lockDir(filepath.Dir(f.dir))
	if err != nil {
		return fmt.Errorf("closing fleet %q: %w", f.bridge, err)
	}
	defer unlock()
	if err := os.RemoveAll(f.dir); err != nil {
		return fmt.Errorf("closing fleet %q: %w", f.bridge, err)
	}
	return nil
}
