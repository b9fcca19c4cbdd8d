package remote

import (
	"bytes"
	"cmp"
	"context"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/crypto/ssh"
	"golang.org/x/crypto/ssh/agent"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// maxKeys limits the keys that are offered. sshd closes a connection at the sixth refused key
// (MaxAuthTries 6).
const maxKeys = 5

// keys are the private keys for one login.
type keys struct {
	accepted []string // signature algorithms; empty for all
	signers  []ssh.Signer
	names    []string // fingerprint and origin of each signer
	more     int      // number of keys over maxKeys
	notes    []string // keys that cannot be used, and why
	asked    bool     // the host has asked for a key
	others   []string // the other methods that the host offers
	partial  bool     // it has accepted a key, but wants more
	agent    net.Conn
	// mayAsk is set if a jump host may ask the user for a password or a code, and typed once it has.
	ofJumpHost, mayAsk, typed bool
	// isSigning is set while the agent signs.
	isSigning atomic.Bool
}

func (k *keys) close() {
	if k.agent != nil {
		_ = k.agent.Close()
	}
}

func (k *keys) methods() []ssh.AuthMethod {
	return []ssh.AuthMethod{ssh.PublicKeysCallback(func() ([]ssh.Signer, error) {
		k.asked = true
		return k.signers, nil
	})}
}

// noteMethods records what the host wants after each attempt, and leaves the choice to methods.
func (k *keys) noteMethods(c *ssh.ClientAuthContext) (ssh.AuthMethod, error) {
	k.others = slices.DeleteFunc(c.AllowedMethods, func(m string) bool { return m == "publickey" })
	k.partial = len(c.PartialSuccessMethods) > 0
	return nil, nil
}

// describe returns which keys were offered, for an error.
func (k *keys) describe() string {
	others := tfhosts.Printable(strings.Join(k.others, " or "))
	const toType = "; to type a password or a code for a jump host, use a terminal, and first log in there with ssh, so that its key is in your known_hosts"
	if others != "" && (k.partial || !k.asked) {
		if k.ofJumpHost {
			return "the host requires " + others + toType
		}
		return "the host requires " + others + ", but tf-hosts logs in only with keys; let this user log in with a key alone (AuthenticationMethods and PubkeyAuthentication in sshd_config)"
	}
	text := "there is no SSH key to log in with: load one with ssh-add, or set the key file"
	switch len(k.names) {
	case 0:
	case 1:
		text = "the host refused the key " + k.names[0]
	default:
		text = "the host refused the keys " + strings.Join(k.names, ", ")
	}
	if k.more > 0 {
		text += fmt.Sprintf("; %d more keys were not offered, because the limit is %d: choose one with key_file or IdentityFile", k.more, maxKeys)
	}
	if others != "" && k.ofJumpHost {
		text += toType
	} else if others != "" {
		text += "; the host also offers " + others + ", but tf-hosts logs in only with keys: add one with ssh-copy-id"
	}
	return strings.Join(append([]string{text}, k.notes...), "; ")
}

func (k *keys) add(s ssh.Signer, origin string) {
	if s = restrict(s, k.accepted); s == nil {
		k.notes = append(k.notes, origin+": PubkeyAcceptedAlgorithms excludes keys of this type")
		return
	}
	if signerFor(s.PublicKey(), k.signers) != nil { // it was added before
		return
	}
	if len(k.signers) == maxKeys {
		k.more++
		return
	}
	k.signers = append(k.signers, s)
	k.names = append(k.names, fmt.Sprintf("%s (%s)", ssh.FingerprintSHA256(plainKey(s.PublicKey())), origin))
}

// restrict returns a key that signs only with accepted algorithms, or nil if there is none.
// RSA is the only type with several algorithms. A certificate counts as its key.
func restrict(s ssh.Signer, accepted []string) ssh.Signer {
	kind := plainKey(s.PublicKey()).Type()
	switch {
	case len(accepted) == 0:
		return s
	case kind != ssh.KeyAlgoRSA:
		if slices.Contains(accepted, kind) {
			return s
		}
		return nil
	}
	usable := slices.DeleteFunc([]string{ssh.KeyAlgoRSASHA512, ssh.KeyAlgoRSASHA256, ssh.KeyAlgoRSA}, func(a string) bool { return !slices.Contains(accepted, a) })
	if signer, ok := s.(ssh.AlgorithmSigner); ok && len(usable) > 0 {
		if restricted, err := ssh.NewSignerWithAlgorithms(signer, usable); err == nil {
			return restricted
		}
	}
	return nil
}

func plainKey(k ssh.PublicKey) ssh.PublicKey {
	if cert, ok := k.(*ssh.Certificate); ok {
		return cert.Key
	}
	return k
}

// CheckKeys returns the keys that Dial would offer to t: the fingerprint and origin of each.
// It does not connect to the host. The error wraps ErrAuth if there is no key, or if the key
// file of t cannot be used.
func (p *Pool) CheckKeys(ctx context.Context, t Target) ([]string, error) {
	s, err := p.Resolve(ctx, t)
	if err != nil {
		return nil, err
	}
	k, err := p.loadKeys(ctx, route{target: t, settings: s})
	if err != nil {
		return nil, err
	}
	defer k.close()
	if len(k.names) == 0 {
		return nil, fmt.Errorf("%w: %s", ErrAuth, k.describe())
	}
	return k.names, nil
}

// loadKeys returns the keys in the order in which they are offered: the configured ones,
// those of the agent, and the default ones. Only a key_file that cannot be used is an error.
func (p *Pool) loadKeys(ctx context.Context, r route) (*keys, error) {
	s := r.settings
	k := &keys{accepted: s.PubkeyAcceptedAlgorithms, notes: slices.Clone(s.lacking)}
	if s.noPublicKey {
		k.notes = append(k.notes, "the OpenSSH configuration sets PubkeyAuthentication to no")
		return k, nil
	}
	agentKeys := k.openAgent(ctx, s.IdentityAgent)
	if r.target.KeyFile != "" {
		file := s.IdentityFiles[0]
		if err := p.addFile(ctx, k, file, s.CertificateFiles, agentKeys); err != nil {
			k.close()
			return nil, fmt.Errorf("%w: reading the key file %q: %w", ErrAuth, file, err)
		}
		return k, nil
	}
	addFiles := func(files []string, optional bool) {
		for _, file := range files {
			err := p.addFile(ctx, k, file, s.CertificateFiles, agentKeys)
			if err != nil && (!optional || !errors.Is(err, fs.ErrNotExist)) {
				k.notes = append(k.notes, fmt.Sprintf("%s: %v", file, err))
			}
		}
	}
	if s.configuredKeys {
		addFiles(s.IdentityFiles, false)
	}
	addFiles(r.spareKeys, false)
	if !s.IdentitiesOnly {
		for _, key := range agentKeys {
			k.addWithCertificates(key, "agent", s.CertificateFiles)
		}
	}
	if !s.configuredKeys {
		addFiles(s.IdentityFiles, true)
	}
	return k, nil
}

func (k *keys) openAgent(ctx context.Context, socket string) []ssh.Signer {
	if socket == "" || socket == "none" {
		return nil
	}
	var d net.Dialer
	nc, err := d.DialContext(ctx, "unix", socket)
	if err != nil {
		k.notes = append(k.notes, fmt.Sprintf("connecting to the agent: %v", err))
		return nil
	}
	_ = nc.SetDeadline(time.Now().Add(10 * time.Second))
	signers, err := agent.NewClient(nc).Signers()
	if err != nil {
		k.notes = append(k.notes, fmt.Sprintf("reading the keys of the agent: %v", err))
		_ = nc.Close()
		return nil
	}
	_ = nc.SetDeadline(time.Time{}) // a signature may wait for a touch
	k.agent = nc
	for i, signer := range signers {
		if s, ok := signer.(ssh.AlgorithmSigner); ok {
			signers[i] = agentKey{s, &k.isSigning}
		}
	}
	return signers
}

// addFile adds the key of a file, after its certificates.
func (p *Pool) addFile(ctx context.Context, k *keys, path string, certFiles []string, agentKeys []ssh.Signer) error {
	signer, err := p.readKey(ctx, path, agentKeys)
	if err != nil {
		return err
	}
	k.addWithCertificates(signer, path, slices.Concat(certFiles, []string{path + "-cert.pub"}))
	return nil
}

func (k *keys) addWithCertificates(signer ssh.Signer, origin string, certFiles []string) {
	signers := []ssh.Signer{signer}
	for _, file := range certFiles {
		cert, ok := readPublicKey(file).(*ssh.Certificate)
		if !ok || !bytes.Equal(cert.Key.Marshal(), signer.PublicKey().Marshal()) {
			continue // there is none, or it is for another key
		}
		if s, err := ssh.NewCertSigner(cert, signer); err == nil {
			signers = append([]ssh.Signer{s}, signers...)
		}
	}
	for _, s := range signers {
		k.add(s, origin)
	}
}

// readKey reads a private key. The agent is used if the key is encrypted, in hardware or in an unknown
// format, or if there is only the public key.
func (p *Pool) readKey(ctx context.Context, path string, agentKeys []ssh.Signer) (ssh.Signer, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		if errors.Is(err, fs.ErrNotExist) {
			if s := signerFor(readPublicKey(path+".pub"), agentKeys); s != nil {
				return s, nil
			}
		}
		return nil, tfhosts.WithoutPath(err)
	}
	signer, err := ssh.ParsePrivateKey(text)
	if err == nil {
		return signer, nil
	}
	public := cmp.Or(readPublicKey(path), publicPart(text), readPublicKey(path+".pub"))
	if s := signerFor(public, agentKeys); s != nil {
		return s, nil
	}
	switch {
	case readPublicKey(path) != nil:
		return nil, errors.New("this is a public key, and the agent does not have the private key")
	case public != nil && strings.HasPrefix(public.Type(), "sk-"):
		return nil, errors.New("a hardware key works only through the agent, which does not have it; load it with ssh-add")
	case errors.As(err, new(*ssh.PassphraseMissingError)):
		return p.cfg.Person.unlock(ctx, path, text)
	}
	// The parser's error may quote the file.
	return nil, errors.New("not a private key, or in an unknown format; if ssh can use it, load it with ssh-add, and keep its .pub file next to it")
}

// publicPart returns the public key in a private key file of OpenSSH, or nil. See PROTOCOL.key of OpenSSH.
func publicPart(text []byte) ssh.PublicKey {
	var file struct {
		Cipher, KDF, Options string
		Keys                 uint32
		Public               []byte
		Private              []byte `ssh:"rest"`
	}
	block, _ := pem.Decode(text)
	if block == nil || ssh.Unmarshal(bytes.TrimPrefix(block.Bytes, []byte("openssh-key-v1\x00")), &file) != nil {
		return nil
	}
	key, _ := ssh.ParsePublicKey(file.Public) // nil if the type is unknown
	return key
}

// unlockedKey is the result of a question for a passphrase.
type unlockedKey struct {
	signer ssh.Signer
	err    error
}

// unlock decrypts a key with a passphrase from the program in SSH_ASKPASS, or from the terminal. It asks
// once for each key, because one key may be for many hosts.
func (p *Person) unlock(ctx context.Context, path string, text []byte) (ssh.Signer, error) {
	ask, tries := p.ask, maxTries
	if program := os.Getenv("SSH_ASKPASS"); program != "" && os.Getenv("SSH_ASKPASS_REQUIRE") != "never" {
		tries, ask = 1, func(ctx context.Context, question string) (string, error) {
			out, err := exec.CommandContext(ctx, program, question+" ").Output()
			return strings.TrimRight(string(out), "\r\n"), err
		}
	}
	if ask == nil {
		return nil, errors.New("the key is encrypted, and the agent does not have it; load it with ssh-add")
	}
	// A guard may be waiting for this login, so a known key must not wait for another question.
	if u, asked := p.key(path); asked {
		return u.signer, u.err
	}
	defer hold(ctx)()
	ctx, endTurn := context.WithCancel(ctx)
	defer endTurn()
	if !p.takeTurn(ctx) {
		return nil, context.Cause(ctx)
	}
	u, asked := p.key(path)
	for try := 0; !asked && u.signer == nil && try < tries; try++ {
		passphrase, err := ask(ctx, fmt.Sprintf("Enter passphrase for key '%s':", path))
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
		if err != nil || passphrase == "" {
			u.err = fmt.Errorf("the key is encrypted, and there is no passphrase: %w", cmp.Or(err, errors.New("the answer was empty")))
			break
		}
		if u.signer, u.err = ssh.ParsePrivateKeyWithPassphrase(text, []byte(passphrase)); u.err != nil {
			u.err = errors.New("the key is encrypted, and the passphrase is wrong")
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.keys[path] = u
	return u.signer, u.err
}

func (p *Person) key(path string) (u unlockedKey, asked bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	u, asked = p.keys[path]
	return u, asked
}

// readPublicKey returns the public key or certificate in a file, or nil.
func readPublicKey(path string) ssh.PublicKey {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil
	}
	key, _, _, _, _ := ssh.ParseAuthorizedKey(text) // nil if the text is something else
	return key
}

// signerFor returns the signer for a public key, or nil.
func signerFor(public ssh.PublicKey, signers []ssh.Signer) ssh.Signer {
	if public == nil {
		return nil
	}
	for _, s := range signers {
		if bytes.Equal(s.PublicKey().Marshal(), public.Marshal()) {
			return s
		}
	}
	return nil
}
