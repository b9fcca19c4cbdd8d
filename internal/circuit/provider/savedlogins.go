package provider

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"fediversity.eu/tf-hosts/internal/durable"
)

// savedLogins is the file format for what a configuration names. It is for processes that read hosts, but do not see the
// whole configuration: "status", the apply of a saved plan, and the plugin of a bare OpenTofu, which checks the
// configuration with one process, plans with the next, and applies with another.
type savedLogins struct {
	// Run identifies the OpenTofu process that the file belongs to. It is empty for tf-hosts.
	Run    string           `json:"run,omitempty"`
	Logins []map[string]any `json:"logins"`
	Checks []string         `json:"checks"`
	// Secrets are the paths of files with content_wo. SecretPaths is set if some are not known yet.
	Secrets     []string `json:"secrets"`
	SecretPaths bool     `json:"secret_paths"`
	// Late is set if a data source names more logins.
	Late bool `json:"late,omitempty"`
}

// Save writes the logins, checks and secret files of the configuration to a file that only this user can read.
func (ls *Logins) Save(file, run string) error {
	text, err := json.Marshal(ls.configured.saved(run))
	if err != nil {
		return fmt.Errorf("recording the logins of the configuration: %w", err)
	}
	if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
		return fmt.Errorf("recording the logins of the configuration: %w", err)
	}
	return durable.Replace(file, text, 0o600, "provider.record", nil)
}

func (c *configured) saved(run string) savedLogins {
	c.mu.Lock()
	defer c.mu.Unlock()
	r := savedLogins{Run: run, Checks: slices.Collect(maps.Keys(c.checks)), Secrets: slices.Collect(maps.Keys(c.secrets)), SecretPaths: c.secretPaths, Late: c.late.Load()}
	for _, named := range c.logins {
		for _, l := range named {
			r.Logins = append(r.Logins, l.values)
		}
	}
	return r
}

// AreComplete reports whether OpenTofu has configured the provider. OpenTofu checks the whole configuration before that.
func (ls *Logins) AreComplete() bool { return ls.configured.complete.Load() }

// Load reads what SaveLogins wrote for the same run. It ignores a missing file, and that of another run.
func (ls *Logins) Load(file, run string) error {
	text, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	var r savedLogins
	if err == nil {
		err = json.Unmarshal(text, &r)
	}
	if err != nil {
		return fmt.Errorf("reading the logins of the configuration: %w", err)
	}
	if r.Run != run {
		return nil
	}
	for _, values := range r.Logins {
		ls.nameLogin(jsonLogin(values))
	}
	c := ls.configured
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, check := range r.Checks {
		c.checks[check] = true
	}
	for _, path := range r.Secrets {
		c.secrets[path] = true
	}
	c.late.CompareAndSwap(false, r.Late)
	c.secretPaths = c.secretPaths || r.SecretPaths
	return nil
}
