package nix

import (
	"errors"
	"strings"
	"testing"
)

func TestOnlyStorePathsReachNix(t *testing.T) {
	ctx := t.Context()
	c := New(Config{BinDir: t.TempDir()}) // so each call of Nix fails with ErrNotInstalled
	calls := map[string]func(word string) error{
		"Valid":   func(word string) error { _, err := c.Valid(ctx, []string{hash + "a", word}); return err },
		"Closure": func(word string) error { _, err := c.Closure(ctx, word); return err },
		"Output":  func(word string) error { _, err := c.Output(ctx, word); return err },
		"Infos":   func(word string) error { _, err := c.Infos(ctx, []string{word}); return err },
	}
	for word, isPath := range map[string]bool{
		hash + "gtk+3-3.24_1.drv": true, hash + "a?b=c": true, hash + strings.Repeat("a", 211): true,

		"": false, "--store": false, ".#other": false, "github:a/b": false, "/etc": false, "result": false,
		hash: false, hash + "a/../b": false, hash + "a#b": false, hash + "a.drv^out": false, hash + "a.drv!out": false, hash + "a b": false, hash + "a\n": false,
		hash + strings.Repeat("a", 212): false, "/nix/store/" + strings.Repeat("e", 32) + "-a": false,
	} {
		for name, call := range calls {
			if err := call(word); err == nil || errors.Is(err, ErrNotInstalled) != isPath {
				t.Errorf("%s(%q): %v; should reach Nix: %v", name, word, err, isPath)
			}
		}
	}
}
