package remote

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/gofrs/flock"
	"github.com/skeema/knownhosts"
	"golang.org/x/crypto/ssh"
	xknownhosts "golang.org/x/crypto/ssh/knownhosts"

	"fediversity.eu/tf-hosts/internal/durable"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// knownKeys checks the key of one host during one handshake.
type knownKeys struct {
	pool      *Pool
	node      string
	address   string // "host:port" in known_hosts, or the alias
	strict    bool
	otherPort bool          // another machine may listen there, so an unknown key is refused
	anyKey    bool          // the machine is new, so known keys are about an earlier one
	shown     ssh.PublicKey // by the host

	revoked      *knownhosts.HostKeyDB // lines marked @revoked; nil if there are none
	revokedFiles []string              // of RevokedHostKeys
	pins         []ssh.PublicKey
	db           *knownhosts.HostKeyDB // has the host; nil if it is unknown
	all          []*knownhosts.HostKeyDB
	want         []string // fingerprints of the pinned or known keys
	algorithms   []string // to ask the host for
	err          error    // why the key was refused
}

// knownKeys returns the known and pinned keys for r. The host is asked only for keys of
// the known types: x/crypto would ask for an RSA key first, and a host that is known by its
// ed25519 key would seem to have changed.
func (p *Pool) knownKeys(r route) (*knownKeys, error) {
	s := r.settings
	k := &knownKeys{
		pool: p, node: r.target.Name, strict: s.StrictHostKeyChecking || p.cfg.OnlyKnownHosts, address: s.address(), algorithms: s.HostKeyAlgorithms,
		revokedFiles: s.RevokedHostKeys,
	}
	if k.otherPort = s.usualAddress != ""; k.otherPort {
		k.address, k.strict = s.usualAddress, true
	}
	if s.HostKeyAlias != "" {
		k.address = net.JoinHostPort(s.HostKeyAlias, "22")
	}
	configured, err := readKnownHosts(slices.Concat(s.UserKnownHostsFiles, s.GlobalKnownHostsFiles))
	if err != nil {
		return nil, err
	}
	remembered, err := p.keys.read()
	if err != nil {
		return nil, err
	}
	if k.revoked, err = parseKnownHosts(slices.Concat(configured, remembered), "revoked"); err != nil {
		return nil, err
	}
	if r.target.HostKey != "" {
		if k.pins, err = parsePins(r.target.HostKey); err != nil {
			return nil, err
		}
		k.algorithms = nil
		for _, pin := range k.pins {
			k.want = append(k.want, fingerprint(pin)+" (pinned)")
			for _, a := range algorithmsOf(pin.Type()) {
				if !slices.Contains(k.algorithms, a) {
					k.algorithms = append(k.algorithms, a)
				}
			}
		}
		return k, nil
	}
	if k.anyKey = r.target.NewMachine && !s.StrictHostKeyChecking; k.anyKey {
		configured, remembered = nil, nil
	}
	for _, text := range [][]byte{configured, remembered} {
		db, err := parseKnownHosts(text, "")
		if err != nil {
			return nil, err
		}
		if k.all = append(k.all, db); k.db == nil {
			k.use(db)
		}
	}
	if len(k.algorithms) == 0 {
		k.algorithms = preferredAlgorithms()
	}
	return k, nil
}

// use checks the key against db if db has the host.
func (k *knownKeys) use(db *knownhosts.HostKeyDB) {
	if !hasHost(db, k.address) {
		return
	}
	k.db, k.want = db, nil
	for _, key := range db.HostKeys(k.address) {
		origin := "known_hosts"
		if key.Cert {
			origin = "known_hosts, authority"
		}
		k.want = append(k.want, fingerprint(key)+" ("+origin+")")
	}
	known := slices.DeleteFunc(db.HostKeyAlgorithms(k.address), func(a string) bool { return a == ssh.KeyAlgoRSA || a == ssh.CertAlgoRSAv01 })
	if len(k.algorithms) > 0 {
		known = slices.DeleteFunc(known, func(a string) bool { return !slices.Contains(k.algorithms, a) })
	}
	k.algorithms = known
}

func hasHost(db *knownhosts.HostKeyDB, address string) bool {
	return db != nil && len(db.HostKeys(address)) > 0
}

// preferredAlgorithms returns the order in which an unknown host is asked for its keys. Like
// ssh, it begins with ed25519, because an RSA key is more likely to be removed later.
func preferredAlgorithms() []string {
	return []string{
		ssh.KeyAlgoED25519, ssh.KeyAlgoECDSA256, ssh.KeyAlgoECDSA384, ssh.KeyAlgoECDSA521,
		ssh.KeyAlgoRSASHA512, ssh.KeyAlgoRSASHA256,
	}
}

func algorithmsOf(keyType string) []string {
	if keyType == ssh.KeyAlgoRSA { // without SHA-1
		return []string{ssh.KeyAlgoRSASHA512, ssh.KeyAlgoRSASHA256}
	}
	return []string{keyType}
}

// parsePins reads the value of host_key.
func parsePins(text string) ([]ssh.PublicKey, error) {
	var pins []ssh.PublicKey
	for line := range strings.Lines(text) {
		line = strings.TrimSpace(line)
		if line == "" || line[0] == '#' {
			continue
		}
		key, _, _, _, err := ssh.ParseAuthorizedKey([]byte(line))
		if err != nil {
			return nil, &OptionError{Name: "host_key", Where: whereTarget, Reason: `invalid public key: must be "TYPE BASE64", as in /etc/ssh/ssh_host_ed25519_key.pub`}
		}
		pins = append(pins, key)
	}
	if len(pins) == 0 {
		return nil, &OptionError{Name: "host_key", Where: whereTarget, Reason: "it contains no key"}
	}
	return pins, nil
}

// KnownHostsLines returns the lines of a known_hosts file with the keys of hostKey, a value
// of Target.HostKey, for the host name alias.
func KnownHostsLines(alias, hostKey string) (string, error) {
	pins, err := parsePins(hostKey)
	if err != nil {
		return "", err
	}
	var b strings.Builder
	for _, pin := range pins {
		b.WriteString(alias + " " + pinText(pin) + "\n")
	}
	return b.String(), nil
}

func fingerprint(k ssh.PublicKey) string {
	return strings.TrimPrefix(k.Type(), "ssh-") + " " + ssh.FingerprintSHA256(k)
}

// pinText returns a key in the form of Target.HostKey.
func pinText(key ssh.PublicKey) string {
	return strings.TrimSpace(string(ssh.MarshalAuthorizedKey(key)))
}

// check is the HostKeyCallback of the handshake.
func (k *knownKeys) check(_ string, _ net.Addr, key ssh.PublicKey) error {
	if k.shown == nil { // later calls come from another goroutine, when the session keys are renewed
		k.shown = key
	}
	k.err = k.verify(key)
	return k.err
}

func (k *knownKeys) verify(key ssh.PublicKey) error {
	if err := k.checkRevoked(key); err != nil {
		return err
	}
	switch {
	case k.isPinned(key), k.anyKey:
		return nil
	case len(k.pins) > 0:
		return k.changed(key)
	case k.db != nil:
		return k.checkKnown(key)
	case k.strict && !k.otherPort && k.isKnownWithoutPort(key):
		return nil
	case k.strict:
		return &HostKeyError{Host: k.address, Got: fingerprint(key), GotKey: pinText(key), Flag: k.pool.cfg.HostKeyFlag}
	}
	return k.remember(key)
}

// isKnownWithoutPort reports whether a line without a port has the key. ssh then accepts it, and adds no line for the port.
func (k *knownKeys) isKnownWithoutPort(key ssh.PublicKey) bool {
	host, _, _ := net.SplitHostPort(k.address)
	return slices.ContainsFunc(k.all, func(db *knownhosts.HostKeyDB) bool {
		return db != nil && db.HostKeyCallback()(net.JoinHostPort(host, "22"), &net.TCPAddr{IP: net.IPv4zero}, key) == nil
	})
}

// isVerified reports whether the user has supplied the key of the host. One that was accepted at the first connection may be an impostor's.
func (k *knownKeys) isVerified() bool {
	return len(k.pins) > 0 || k.db != nil && k.db == k.all[0]
}

func (k *knownKeys) isPinned(key ssh.PublicKey) bool {
	return slices.ContainsFunc(k.pins, func(pin ssh.PublicKey) bool { return bytes.Equal(pin.Marshal(), key.Marshal()) })
}

// checkRevoked refuses a revoked key, and a certificate whose authority is revoked. It comes
// before all other checks, because a revoked key is refused even if it is pinned.
func (k *knownKeys) checkRevoked(key ssh.PublicKey) error {
	keys := []ssh.PublicKey{key}
	if cert, ok := key.(*ssh.Certificate); ok {
		keys = []ssh.PublicKey{cert.Key, cert.SignatureKey}
	}
	e := k.changed(key)
	e.Revoked = true
	host, _, _ := net.SplitHostPort(k.address)
	for _, key := range keys {
		for _, address := range []string{k.address, net.JoinHostPort(host, "22")} { // a line without a port is for all ports
			if k.revoked != nil && k.revoked.HostKeyCallback()(address, &net.TCPAddr{IP: net.IPv4zero}, key) == nil {
				return e
			}
		}
		for _, file := range k.revokedFiles {
			revoked, err := inRevocationList(file, key)
			if err != nil {
				return fmt.Errorf("checking the host key of %s: %w", k.address, err)
			}
			if revoked {
				return e
			}
		}
	}
	return nil
}

// inRevocationList reports whether a file of RevokedHostKeys contains a key. The file is a
// list of public keys, or a binary list that only OpenSSH can read. As with ssh, no host is
// accepted if the file cannot be read.
func inRevocationList(file string, key ssh.PublicKey) (bool, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return false, fmt.Errorf("reading RevokedHostKeys: %w", err)
	}
	if !bytes.HasPrefix(text, []byte("SSHKRL\n")) {
		for len(text) > 0 {
			var revoked ssh.PublicKey
			if revoked, _, _, text, err = ssh.ParseAuthorizedKey(text); err == nil && bytes.Equal(revoked.Marshal(), key.Marshal()) {
				return true, nil
			}
		}
		return false, nil
	}
	cmd := exec.Command("ssh-keygen", "-Q", "-f", file, "/dev/stdin")
	cmd.Stdin = bytes.NewReader(ssh.MarshalAuthorizedKey(key))
	out, err := cmd.CombinedOutput()
	if err != nil && !bytes.Contains(out, []byte("REVOKED")) {
		return false, fmt.Errorf("reading RevokedHostKeys %q: %w: %s", file, err, lastLine(out))
	}
	return err != nil, nil
}

// checkKnown checks the key against the known_hosts files. They are asked for the name of the
// host and not for its IP address, which is not known through a jump host.
func (k *knownKeys) checkKnown(key ssh.PublicKey) error {
	err := k.db.HostKeyCallback()(k.address, &net.TCPAddr{IP: net.IPv4zero}, key)
	switch {
	case err == nil:
		return nil
	case errors.As(err, new(*xknownhosts.KeyError)):
		return k.changed(key)
	}
	if _, ok := key.(*ssh.Certificate); ok { // it has expired, or is for another host
		e := k.changed(key)
		e.Reason = err.Error()
		return e
	}
	return fmt.Errorf("checking the host key of %s: %w", k.address, err)
}

// changed returns the error for a host that has another key than expected, or none.
func (k *knownKeys) changed(key ssh.PublicKey) *HostKeyError {
	e := &HostKeyError{Host: k.address, Want: k.want}
	if key != nil {
		e.Got, e.GotKey = fingerprint(key), pinText(key)
	}
	return e
}

// remember accepts the first key of an unknown host. If another process has remembered a key
// in the meantime, that one counts.
func (k *knownKeys) remember(key ssh.PublicKey) error {
	key = plainKey(key)
	known, err := k.pool.keys.add(k.address, key)
	if err != nil {
		return err
	}
	if known != nil {
		k.use(known)
		return k.checkKnown(key)
	}
	k.pool.emit(tfhosts.EventNotice, k.node, "connect.hostkey",
		fmt.Sprintf("accepted the host key of %s at the first connection: %s", k.address, fingerprint(key)))
	return nil
}

// How a host key relates to the known and pinned keys of the host.
const (
	KeyPinned  = "pinned"  // it is pinned in the target
	KeyKnown   = "known"   // no key is pinned, and this one is in a known_hosts file
	KeyNew     = "new"     // the host is unknown
	KeyChanged = "changed" // another key is pinned or known; Dial would refuse this one
)

// HostKey is the key of a host.
type HostKey struct {
	// Pin is the key in the form of Target.HostKey: "TYPE BASE64".
	Pin string
	// Fingerprint is the type and the SHA256 fingerprint.
	Fingerprint string
	// Status is KeyPinned, KeyKnown, KeyNew or KeyChanged.
	Status string
	// Want are the fingerprints of the pinned or known keys, with their origin.
	Want []string
}

// RecordedKeys returns the fingerprints of the keys that are pinned or known for t. It does not connect.
func (p *Pool) RecordedKeys(ctx context.Context, t Target) ([]string, error) {
	s, err := p.resolve(ctx, t)
	if err != nil {
		return nil, err
	}
	known, err := p.knownKeys(route{target: t, settings: s})
	if err != nil {
		return nil, err
	}
	var all []string
	for _, key := range known.pins {
		all = append(all, fingerprint(key))
	}
	if known.db != nil {
		for _, key := range known.db.HostKeys(known.address) {
			if !key.Cert { // an authority signs the keys of many hosts
				all = append(all, fingerprint(key))
			}
		}
	}
	return all, nil
}

// Fingerprints returns the fingerprints of a value of Target.HostKey, as RecordedKeys does. An invalid value has none.
func Fingerprints(hostKey string) (all []string) {
	pins, _ := parsePins(hostKey)
	for _, key := range pins {
		all = append(all, fingerprint(key))
	}
	return all
}

// HostKey asks a host for its key, without logging in to it. It logs in to the jump hosts and
// checks their keys like Dial. A host with several keys is asked for a pinned or known one,
// and otherwise for its ed25519 key. The key is not remembered.
func (p *Pool) HostKey(ctx context.Context, t Target) (HostKey, error) {
	s, err := p.resolve(ctx, t)
	if err != nil {
		return HostKey{}, fmt.Errorf("asking %q for its host key: %w", t.label(), err)
	}
	key, err := p.askForKey(ctx, route{target: t, settings: s})
	if err != nil {
		return HostKey{}, fmt.Errorf("asking %q (%s) for its host key: %w", t.label(), s.address(), err)
	}
	return key, nil
}

func (p *Pool) askForKey(ctx context.Context, r route) (HostKey, error) {
	known, err := p.knownKeys(r)
	if err != nil {
		return HostKey{}, err
	}
	through, err := p.jumpHost(ctx, r)
	if err != nil {
		return HostKey{}, err
	}
	algorithms := preferredAlgorithms()
	if len(known.want) > 0 {
		algorithms = slices.DeleteFunc(algorithms, func(a string) bool { return !slices.Contains(known.algorithms, a) })
		for _, a := range known.algorithms { // for certificates
			if !slices.Contains(algorithms, a) {
				algorithms = append(algorithms, a)
			}
		}
	}
	key, err := p.readHostKey(ctx, r.settings, through, algorithms)
	status := KeyNew
	switch {
	case errors.Is(err, errNoSuchKey) && len(known.want) > 0: // the host has no key of this type any more
		status = KeyChanged
		key, err = p.readHostKey(ctx, r.settings, through, preferredAlgorithms())
	case err != nil:
	case known.checkRevoked(key) != nil:
		status = KeyChanged
	case known.isPinned(key):
		status = KeyPinned
	case len(known.pins) > 0:
		status = KeyChanged
	case known.db != nil:
		status = KeyKnown
		if err = known.checkKnown(key); errors.As(err, new(*HostKeyError)) {
			status, err = KeyChanged, nil
		}
	}
	if err != nil {
		return HostKey{}, err
	}
	key = plainKey(key)
	return HostKey{Pin: pinText(key), Fingerprint: fingerprint(key), Status: status, Want: known.want}, nil
}

var errNoSuchKey = errors.New("the host has no key of the requested types")

// readHostKey makes a handshake until the host has proved that it has its key.
func (p *Pool) readHostKey(ctx context.Context, s Settings, through *Conn, algorithms []string) (ssh.PublicKey, error) {
	link, err := p.open(ctx, s, through)
	if err != nil {
		return nil, err
	}
	defer link.Close()
	var key ssh.PublicKey
	_, err = p.handshake(ctx, route{settings: s}, link, &ssh.ClientConfig{
		HostKeyAlgorithms: algorithms,
		HostKeyCallback: func(_ string, _ net.Addr, k ssh.PublicKey) error {
			key = k
			return errors.New("only the key was asked for")
		},
	}, &keys{})
	var mismatch *ssh.AlgorithmNegotiationError
	switch {
	case key != nil:
		return key, nil
	case errors.As(err, &mismatch) && mismatch.What == "host key":
		return nil, errNoSuchKey
	}
	return nil, err
}

// rememberedKeys are the keys of hosts that no known_hosts file of the user contains.
type rememberedKeys struct {
	path string // a known_hosts file; empty to keep them in text
	mu   sync.Mutex
	text []byte
}

func (r *rememberedKeys) read() ([]byte, error) {
	if r.path != "" {
		return readKnownHosts([]string{r.path})
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return bytes.Clone(r.text), nil
}

// add remembers the key of a host. If there is already a key for the host, it returns the
// known keys instead. After an error, the file may end with half a line, which is ignored.
func (r *rememberedKeys) add(address string, key ssh.PublicKey) (known *knownhosts.HostKeyDB, err error) {
	line := []byte(knownhosts.Line([]string{address}, key) + "\n")
	r.mu.Lock()
	defer r.mu.Unlock()
	text := r.text
	if r.path != "" {
		if err := os.MkdirAll(filepath.Dir(r.path), 0o700); err != nil {
			return nil, fmt.Errorf("remembering the host key of %s: %w", address, err)
		}
		lock := flock.New(r.path + ".lock")
		if err := lock.Lock(); err != nil {
			return nil, fmt.Errorf("locking %s: %w", r.path, err)
		}
		defer func() { err = errors.Join(err, lock.Close()) }()
		if text, err = readKnownHosts([]string{r.path}); err != nil {
			return nil, err
		}
	}
	if known, err = parseKnownHosts(text, ""); err != nil || hasHost(known, address) {
		return known, err
	}
	if r.path == "" {
		r.text = append(r.text, line...)
		return nil, nil
	}
	if err := appendSynced(r.path, line); err != nil {
		return nil, fmt.Errorf("remembering the host key of %s: %w", address, err)
	}
	return nil, nil
}

// appendSynced appends a line to a file, after half a line if the file ends with one.
func appendSynced(path string, line []byte) (err error) {
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	if end, err := f.Stat(); err == nil && end.Size() > 0 {
		last := make([]byte, 1)
		if _, err := f.ReadAt(last, end.Size()-1); err == nil && last[0] != '\n' {
			line = append([]byte("\n"), line...)
		}
	}
	if _, err := f.Write(line); err != nil {
		return err
	}
	if err := f.Sync(); err != nil {
		return err
	}
	return durable.SyncDir(filepath.Dir(path))
}

// readKnownHosts returns the text of all files that exist.
func readKnownHosts(files []string) ([]byte, error) {
	var text bytes.Buffer
	for _, path := range files {
		b, err := os.ReadFile(path)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return nil, fmt.Errorf("reading known hosts: %w", err)
		}
		text.Write(b)
		text.WriteByte('\n')
	}
	return text.Bytes(), nil
}

// parseKnownHosts returns the keys in the text, or nil if there are none. With the marker
// "revoked" it returns only the revoked keys, and otherwise all others. Like ssh, it skips
// lines that it cannot read, such as an unknown key type. x/crypto would refuse the file.
func parseKnownHosts(text []byte, marker string) (*knownhosts.HostKeyDB, error) {
	var good bytes.Buffer
	for line := range bytes.Lines(text) {
		line = bytes.TrimSpace(line)
		found, _, _, _, _, err := ssh.ParseKnownHosts(line)
		if err != nil || (found == "revoked") != (marker == "revoked") {
			continue
		}
		line = bytes.TrimPrefix(line, []byte("@revoked"))
		good.Write(line)
		good.WriteByte('\n')
	}
	if good.Len() == 0 {
		return nil, nil
	}
	f, err := os.CreateTemp("", "known_hosts") // NewDB reads only files
	if err != nil {
		return nil, fmt.Errorf("reading known hosts: %w", err)
	}
	defer os.Remove(f.Name())
	_, err = f.Write(good.Bytes())
	if err := errors.Join(err, f.Close()); err != nil {
		return nil, fmt.Errorf("reading known hosts: %w", err)
	}
	db, err := knownhosts.NewDB(f.Name())
	if err != nil {
		return nil, fmt.Errorf("reading known hosts: %w", err)
	}
	return db, nil
}
