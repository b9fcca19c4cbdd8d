package remote

import (
	"context"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/internal/resolve"
)

// IsThisMachine reports whether this machine can prove that it is the host of t. If a key is pinned, it must have that host key.
// Otherwise, the address must lead here. It does not connect, because a desktop often has no sshd.
func IsThisMachine(ctx context.Context, t Target, cfg Config) bool {
	if t.HostKey != "" {
		return hasHostKey("/etc/ssh", t.HostKey)
	}
	p := NewPool(cfg)
	defer p.Close()
	s, err := p.resolve(ctx, t)
	if err != nil { // Dial reports it
		return false
	}
	mayBeForwarded := s.Port != 22 || len(s.Jumps) > 0 || s.ProxyCommand != ""
	if mayBeForwarded {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, p.cfg.DialTimeout)
	defer cancel()
	addresses, err := resolve.LookupHost(ctx, s.HostName)
	return err == nil && !slices.ContainsFunc(addresses, func(address string) bool {
		ip := net.ParseIP(address)
		return ip == nil || isForeignAddress(ip)
	})
}

// hasHostKey reports whether the sshd with its configuration in dir has a pinned key. A file that cannot be read proves nothing.
func hasHostKey(dir, pinned string) bool {
	for _, file := range hostKeyFiles(dir) {
		public, _ := os.ReadFile(file + ".pub")
		for _, own := range Fingerprints(string(public)) {
			if slices.Contains(Fingerprints(pinned), own) {
				return true
			}
		}
	}
	return false
}

// hostKeyFiles returns the host keys that the sshd_config in dir names, or the default ones.
func hostKeyFiles(dir string) (files []string) {
	config, _ := os.ReadFile(filepath.Join(dir, "sshd_config")) // it is missing if sshd is turned off
	for line := range strings.Lines(string(config)) {
		if words := strings.Fields(line); len(words) == 2 && strings.EqualFold(words[0], "HostKey") {
			files = append(files, words[1])
		}
	}
	if len(files) > 0 {
		return files
	}
	for _, kind := range []string{"ed25519", "ecdsa", "rsa"} {
		files = append(files, filepath.Join(dir, "ssh_host_"+kind+"_key"))
	}
	return files
}

func isForeignAddress(ip net.IP) bool {
	own, _ := net.InterfaceAddrs() // after an error, only loopback counts
	for _, address := range own {
		if network, ok := address.(*net.IPNet); ok && network.IP.Equal(ip) {
			return false
		}
	}
	return !ip.IsLoopback()
}
