package nix

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"

	"fediversity.eu/tf-hosts/internal/durable"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// flakeSettings returns the accepted nixConfig of the flakes of this run as options. A build gets a derivation and not
// the flake, so Nix does not apply them by itself.
func (c *Client) flakeSettings(ctx context.Context) (options []string, err error) {
	for _, value := range c.sources.Range {
		f := value.(*flakeSource)
		dir := c.loadFlake(ctx, f.dir, f.ref).directory()
		if dir == "" {
			continue
		}
		config, err := c.readFlakeConfig(ctx, dir)
		if err != nil {
			return nil, err
		}
		for _, name := range tfhosts.SortedNames(config) {
			if accepted, _ := c.accepts(ctx, name, config[name]); accepted {
				options = append(options, "--option", name, config[name])
			}
		}
	}
	return options, nil
}

// directory returns the directory with the flake.nix that Nix reads, or "".
func (m metadata) directory() string {
	root := storeRoot.FindString(m.Path)
	if _, err := os.Stat(root); err != nil { // with lazy trees, there is no copy
		root = m.Resolved.local()
	}
	if root == "" {
		return ""
	}
	return filepath.Join(root, m.Resolved.Dir)
}

// configWarning is the key in Client.warned for the nixConfig of a flake.
type configWarning struct{ flake string }

// warnOfIgnoredConfig warns about a nixConfig that is not accepted. Nix does that itself, but only if it has to evaluate the flake.
func (r *identification) warnOfIgnoredConfig(ctx context.Context) {
	for _, e := range r.all {
		if _, done := r.warned.LoadOrStore(configWarning{e.attr.flake}, true); done || e.attr.flake == "" {
			continue
		}
		dir := r.loadFlake(ctx, r.dir, e.attr.flake).directory()
		if dir == "" {
			continue
		}
		switch ignored, err := r.Unanswered(ctx, dir); {
		case err != nil:
			r.warnOnce(err.Error())
		case len(ignored) > 0:
			r.warnOnce("Nix ignores these settings in the nixConfig of the flake: "+strings.Join(tfhosts.SortedNames(ignored), ", "),
				tfhosts.Say("to trust them, pass --accept-flake-config")...)
		}
	}
}

// nixConfigExpr returns the nixConfig of a flake, with the values that Nix makes of them.
const nixConfigExpr = `{ file }:
builtins.mapAttrs (_: v: if builtins.isBool v then builtins.toJSON v else toString v) ((import (/. + file)).nixConfig or { })`

// readFlakeConfig returns the nixConfig of the flake in dir. The flake of a saved plan may be gone by now, and then has none.
func (c *Client) readFlakeConfig(ctx context.Context, dir string) (config map[string]string, _ error) {
	file := filepath.Join(dir, "flake.nix")
	if text, _ := os.ReadFile(file); !strings.Contains(string(text), "nixConfig") {
		return nil, nil
	}
	out, err := c.run(ctx, "nix-instantiate", "--eval", "--strict", "--json", "--argstr", "file", file, "-E", nixConfigExpr)
	if err == nil {
		err = json.Unmarshal([]byte(out), &config)
	}
	if err != nil {
		return nil, fmt.Errorf("reading the nixConfig of %q: %w", file, err)
	}
	return config, nil
}

// Unanswered returns the settings in the nixConfig of the flake in dir about which Nix would ask the user.
func (c *Client) Unanswered(ctx context.Context, dir string) (map[string]string, error) {
	config, err := c.readFlakeConfig(ctx, dir)
	maps.DeleteFunc(config, func(name, value string) bool {
		isHarmless := strings.HasPrefix(name, "bash-prompt") || strings.HasPrefix(name, "commit-lock") // see src/libflake/config.cc in Nix
		_, answered := c.accepts(ctx, name, value)
		return answered || isHarmless
	})
	return config, err
}

// accepts reports whether the user has accepted a setting of a flake: all of them, or this one when Nix asked.
func (c *Client) accepts(ctx context.Context, name, value string) (accepted, answered bool) {
	if c.settings(ctx); c.acceptsFlakeConfig {
		return true, true
	}
	answers, _ := readAnswers() // Nix reports a damaged file
	accepted, answered = answers[name][value]
	return accepted, answered
}

// answersFile returns the file in which Nix remembers the user's answers.
func answersFile() string {
	data := cmp.Or(os.Getenv("XDG_DATA_HOME"), filepath.Join(os.Getenv("HOME"), ".local/share"))
	return filepath.Join(cmp.Or(os.Getenv("NIX_DATA_HOME"), filepath.Join(data, "nix")), "trusted-settings.json")
}

// readAnswers returns whether each value of each setting is trusted.
func readAnswers() (map[string]map[string]bool, error) {
	answers := map[string]map[string]bool{}
	text, err := os.ReadFile(answersFile())
	if errors.Is(err, fs.ErrNotExist) {
		return answers, nil
	} else if err == nil {
		err = json.Unmarshal(text, &answers)
	}
	return answers, err
}

// Trust accepts a value of a setting in the nixConfig of every flake, as the user's answer to Nix's own question does.
func Trust(name, value string) error {
	answers, err := readAnswers()
	if err == nil {
		err = os.MkdirAll(filepath.Dir(answersFile()), 0o700)
	}
	if err != nil {
		return fmt.Errorf("storing the answer in %q: %w", answersFile(), err)
	}
	if answers[name] == nil {
		answers[name] = map[string]bool{}
	}
	answers[name][value] = true
	text, _ := json.Marshal(answers) // it has only strings and booleans
	return durable.Replace(answersFile(), text, 0o644, "init", nil)
}
