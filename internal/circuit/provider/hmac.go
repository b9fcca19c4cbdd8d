package provider

import (
	"bytes"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// hmacKey is the key of the HMACs that show whether a write-only content has changed. It is never
// in a state.
type hmacKey []byte

// The places of the HMAC key, in this order: a variable, then a file in the configuration directory (spec 001).
const (
	hmacVariable = "CONN3X_HMAC_KEY"
	hmacFile     = "conn3x/hmac.key"
)

// keyLength is the smallest length of a key, in bytes.
const keyLength = 32

var errNoKey = errors.New("no HMAC key")

// hmacKeys finds the HMAC key, or creates it.
type hmacKeys struct {
	getenv func(string) string
	home   string
	events func(tfhosts.Event)
	said   sync.Once
}

// file returns the path of the key.
func (k *hmacKeys) file() string {
	dir := k.getenv("XDG_CONFIG_HOME")
	if !filepath.IsAbs(dir) {
		dir = filepath.Join(k.home, ".config")
	}
	return filepath.Join(dir, hmacFile)
}

// load returns the key. The error is errNoKey if there is none.
func (k *hmacKeys) load() (hmacKey, error) {
	from, key := hmacVariable, []byte(k.getenv(hmacVariable))
	if len(key) == 0 {
		from = k.file()
		text, err := os.ReadFile(from)
		if errors.Is(err, os.ErrNotExist) {
			return nil, fmt.Errorf("%w: %s is not set, and there is no file %s", errNoKey, hmacVariable, from)
		}
		if err != nil {
			return nil, fmt.Errorf("reading the HMAC key: %w", err)
		}
		key = bytes.TrimRight(text, "\r\n") // editors add a line break
	}
	if len(key) < keyLength {
		return nil, fmt.Errorf("the HMAC key in %s has %d bytes, and needs at least %d; create one with: head -c 32 /dev/urandom | base64", from, len(key), keyLength)
	}
	return key, nil
}

// loadOrCreate returns the key, and creates it if there is none. If the state has an HMAC, it
// returns an error instead: another machine then has the key, and with two keys, each machine would
// write the secret again.
func (k *hmacKeys) loadOrCreate(stored string) (hmacKey, error) {
	key, err := k.load()
	if !errors.Is(err, errNoKey) {
		return key, err
	}
	file := k.file()
	if stored != "" {
		return nil, fmt.Errorf("%w, but the state has an HMAC that was made with one. Copy the file from the machine that ran the last apply, or set %s. If the key is lost, create a new one: (umask 077; mkdir -p %s; head -c 32 /dev/urandom | base64 >%s)", err, hmacVariable, filepath.Dir(file), file)
	}
	if err := createKey(file); err != nil {
		return nil, err
	}
	k.said.Do(func() { // several steps can be planned at once
		tfhosts.Events(k.events).Notice(fmt.Sprintf("created the HMAC key %s, which detects changes of secrets; everybody who applies needs the same key", file))
	})
	return k.load()
}

// createKey writes a new key, unless another process has just done so.
func createKey(file string) error {
	err := os.MkdirAll(filepath.Dir(file), 0o700)
	var temporary *os.File
	if err == nil {
		temporary, err = os.CreateTemp(filepath.Dir(file), ".hmac.key") // 0600
	}
	if err != nil {
		return fmt.Errorf("creating the HMAC key: %w", err)
	}
	defer os.Remove(temporary.Name())
	secret := make([]byte, keyLength)
	_, _ = rand.Read(secret) // never fails (crypto/rand)
	_, err = temporary.WriteString(base64.StdEncoding.EncodeToString(secret) + "\n")
	if err = errors.Join(err, temporary.Sync(), temporary.Close()); err == nil {
		err = os.Link(temporary.Name(), file) // complete, and never over another key
	}
	if err != nil && !errors.Is(err, os.ErrExist) {
		return fmt.Errorf("creating the HMAC key: %w", err)
	}
	return nil
}

// id identifies the key without revealing it: the first 4 bytes of its SHA-256.
func (k hmacKey) id() string {
	sum := sha256.Sum256(k)
	return hex.EncodeToString(sum[:4])
}

// made reports whether a stored HMAC was made with this key.
func (k hmacKey) made(stored string) bool {
	return strings.HasPrefix(stored, "hmac-sha256:"+k.id()+":")
}

// mac returns the stored form of a write-only content: hmac-sha256:KEY_ID:MAC, over the path, a NUL byte and the
// content. So the same secret at two paths has two values.
func (k hmacKey) mac(path string, content []byte) string {
	h := hmac.New(sha256.New, k)
	h.Write([]byte(path)) // never fails
	h.Write([]byte{0})
	h.Write(content)
	return "hmac-sha256:" + k.id() + ":" + hex.EncodeToString(h.Sum(nil))
}
