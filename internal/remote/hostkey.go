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
	"regexp"
	"slices"
	"strings"
	"sync"

	"github.com/gofrs/flock"
	"github.com/skeema/knownhosts"
	"golang.org/x/crypto/ssh"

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

	revoked      []ssh.PublicKey // lines marked @revoked
	revokedFiles []string        // of RevokedHostKeys
	pins         []ssh.PublicKey
	entries      hostEntries // of the user, or otherwise the remembered ones
	isUsers      bool        // the entries are from the files of the user
	anyPort      hostEntries // lines without a port, which can accept a key but never refuse one
	want         []string    // fingerprints of the pinned or known keys
	algorithms   []string    // to ask the host for
	err          error       // why the key was refused
}

// knownKeys returns the known and pinned keys for r. The host is asked only for keys of
// the known types: x/crypto would ask for an RSA key first, and a host that is known by its
// ed25519 key would seem to have changed.
func (p *Pool) knownKeys(r route) (*knownKeys, error) {
	s := r.settings
	k := &knownKeys{
		pool: p, node: r.target.Name, strict: s.StrictHostKeyChecking || p.cfg.OnlyKnownHosts, address: s.address(),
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
	all := slices.Concat(configured, remembered)
	withoutPort := entriesFor(all, net.JoinHostPort(k.host(), "22"))
	k.revoked = slices.Concat(entriesFor(all, k.address).revoked, withoutPort.revoked)
	if r.target.HostKey != "" {
		if k.pins, err = parsePins(r.target.HostKey); err != nil {
			return nil, err
		}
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
	if k.anyKey = r.target.NewMachine && !s.StrictHostKeyChecking; !k.anyKey {
		k.lookUp(configured, remembered)
	}
	k.algorithms = k.algorithmsToAsk(s.HostKeyAlgorithms)
	return k, nil
}

// host returns the name that a certificate must have.
func (k *knownKeys) host() string {
	host, _, _ := net.SplitHostPort(k.address)
	return strings.ToLower(host)
}

var wildcardLine = regexp.MustCompile(`(?m)^[ \t]*(@cert-authority[ \t]+)?\S*\*.*\n`)

// lookUp finds the host in the known_hosts of the user, or otherwise among the remembered keys.
func (k *knownKeys) lookUp(configured, remembered []byte) {
	users := entriesFor(configured, k.address)
	hasKeyForPort := len(users.keys) > 0
	if !users.hasHost() { // a pattern such as *.example.org protects all ports from an unknown key
		users = entriesFor(bytes.Join(wildcardLine.FindAll(configured, -1), nil), net.JoinHostPort(k.host(), "22"))
	}
	if k.isUsers = users.hasHost(); k.isUsers {
		k.use(users)
	} else {
		k.use(entriesFor(remembered, k.address))
	}
	if k.otherPort {
		return
	}
	text := configured
	if !k.entries.hasHost() {
		text = slices.Concat(configured, remembered)
	}
	k.anyPort = entriesFor(text, net.JoinHostPort(k.host(), "22"))
	if hasKeyForPort { // as with ssh, a key for the port comes first
		k.anyPort.keys = nil
	}
}

// use sets the entries that the key is checked against.
func (k *knownKeys) use(e hostEntries) {
	k.entries = e
	for _, key := range e.keys {
		k.want = append(k.want, fingerprint(key)+" (known_hosts)")
	}
	for _, key := range e.authorities {
		k.want = append(k.want, fingerprint(key)+" (known_hosts, authority)")
	}
}

// algorithmsToAsk returns the host key algorithms in the order of ssh, so that the host shows the same key to both.
// configured is the value of HostKeyAlgorithms, or empty.
func (k *knownKeys) algorithmsToAsk(configured []string) []string {
	e := hostEntries{keys: k.entries.keys, authorities: slices.Concat(k.entries.authorities, k.anyPort.authorities)}
	if len(e.keys) == 0 || k.isUsers {
		e.keys = slices.Concat(e.keys, k.anyPort.keys)
	}
	all := configured
	if len(all) == 0 {
		all = slices.Concat(e.usable(certAlgorithms()), preferredAlgorithms())
	}
	if usable := e.usable(all); len(usable) > 0 && len(k.entries.keys) > 0 {
		return usable
	}
	return all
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
	case k.entries.hasHost():
		return k.checkKnown(key)
	case k.strict && k.anyPort.accepts(k.host(), key):
		return nil
	case k.strict:
		return &HostKeyError{Host: k.address, Got: fingerprint(plainKey(key)), GotKey: pinText(plainKey(key)), Flag: k.pool.cfg.HostKeyFlag}
	}
	return k.remember(key)
}

// isVerified reports whether the user has supplied the key of the host. One that was accepted at the first connection may be an impostor's.
func (k *knownKeys) isVerified() bool {
	return len(k.pins) > 0 || k.isUsers
}

func (k *knownKeys) isPinned(key ssh.PublicKey) bool {
	return hasKey(k.pins, key)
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
	for _, key := range keys {
		if hasKey(k.revoked, key) {
			return e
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
	if k.entries.accepts(k.host(), key) || k.anyPort.accepts(k.host(), key) {
		return nil
	}
	e := k.changed(plainKey(key))
	if cert, ok := key.(*ssh.Certificate); ok && len(k.entries.authorities) > 0 {
		e.Reason = fmt.Sprint(k.entries.checkCertificate(k.host(), cert))
	}
	return e
}

// changed returns the error for a host that has another key than expected, or none.
func (k *knownKeys) changed(key ssh.PublicKey) *HostKeyError {
	e := &HostKeyError{Host: k.address, Want: k.want, isPinned: len(k.pins) > 0}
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
	if known.hasHost() {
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
	for _, key := range slices.Concat(known.pins, known.entries.keys) { // an authority signs the keys of many hosts
		all = append(all, fingerprint(key))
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
	if len(known.pins) > 0 {
		algorithms = hostEntries{keys: known.pins}.usable(slices.Concat(algorithms, known.algorithms))
	} else if known.entries.hasHost() {
		algorithms = known.algorithms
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
	case known.entries.hasHost():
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
func (r *rememberedKeys) add(address string, key ssh.PublicKey) (known hostEntries, err error) {
	line := []byte(knownhosts.Line([]string{address}, key) + "\n")
	r.mu.Lock()
	defer r.mu.Unlock()
	text := r.text
	if r.path != "" {
		if err := os.MkdirAll(filepath.Dir(r.path), 0o700); err != nil {
			return known, fmt.Errorf("remembering the host key of %s: %w", address, err)
		}
		lock := flock.New(r.path + ".lock")
		if err := lock.Lock(); err != nil {
			return known, fmt.Errorf("locking %s: %w", r.path, err)
		}
		defer func() { err = errors.Join(err, lock.Close()) }()
		if text, err = readKnownHosts([]string{r.path}); err != nil {
			return known, err
		}
	}
	if known = entriesFor(text, address); known.hasHost() {
		return known, nil
	}
	if r.path == "" {
		r.text = append(r.text, line...)
		return known, nil
	}
	if err := appendSynced(r.path, line); err != nil {
		return known, fmt.Errorf("remembering the host key of %s: %w", address, err)
	}
	return known, nil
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
