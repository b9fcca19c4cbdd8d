package api

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"strings"
	"time"

	"github.com/tidwall/gjson"
)

// Meta describes a state. OpenTofu leaves the lineage and the serial readable in an
// encrypted state, too. The JSON form is part of the ledger in the working directory.
type Meta struct {
	Lineage string `json:"lineage"`
	Serial  uint64 `json:"serial"`
	// SHA256 is the digest of the whole state in hex.
	SHA256 string `json:"sha256"`
	// Resources is the number of entries in "resources", or 0 if the state is encrypted.
	Resources int  `json:"resources"`
	Encrypted bool `json:"encrypted,omitempty"`
}

// ParseMeta reads the Meta of a state, which may be encrypted. If a key appears twice, the last
// one counts, as in OpenTofu. The error does not quote the state.
func ParseMeta(body []byte) (Meta, error) {
	var state struct {
		Serial    *uint64 `json:"serial"`
		Lineage   string  `json:"lineage"`
		Encrypted present `json:"encrypted_data"`
		Resources length  `json:"resources"`
	}
	// encoding/json limits the nesting. gjson.Valid does not, and a few megabytes of "[" would
	// crash the process.
	if err := json.Unmarshal(body, &state); err != nil {
		return Meta{}, errors.New("reading state: not a JSON object with a serial and a lineage")
	}
	if state.Lineage == "" {
		return Meta{}, errors.New("reading state: the lineage is missing")
	}
	if state.Serial == nil {
		return Meta{}, errors.New("reading state: the serial is missing")
	}
	sum := sha256.Sum256(body)
	m := Meta{Serial: *state.Serial, Lineage: state.Lineage, SHA256: hex.EncodeToString(sum[:]), Encrypted: bool(state.Encrypted)}
	if !m.Encrypted {
		m.Resources = int(state.Resources)
	}
	return m, nil
}

// present is true if the key exists.
type present bool

func (p *present) UnmarshalJSON([]byte) error {
	*p = true
	return nil
}

// length is the length of a JSON array, and 0 for other values.
type length int

func (l *length) UnmarshalJSON(raw []byte) error {
	*l = 0
	if array := gjson.ParseBytes(raw); array.IsArray() {
		array.ForEach(func(_, _ gjson.Result) bool { *l++; return true })
	}
	return nil
}

// Version is a state that the state server of tf-hosts has stored, and still keeps.
type Version struct {
	Serial uint64 `json:"serial"`
	// Digest has the first 16 digits of Meta.SHA256.
	Digest string `json:"digest"`
	// Size is in bytes.
	Size    int64     `json:"size"`
	Written time.Time `json:"written"`
}

// Is reports whether a version is this state.
func (m Meta) Is(v Version) bool {
	return m.Serial == v.Serial && strings.HasPrefix(m.SHA256, v.Digest)
}
