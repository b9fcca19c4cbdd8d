package nix

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
)

// outputsFlake applies a function to the outputs of another flake. Only an input gives access to all
// outputs at once, in the pure evaluation that Identity uses as well.
const outputsFlake = `{
  inputs.flake.url = "path:/"; # --override-input replaces it
  outputs = { self, flake }: { result = import ./function.nix flake.outputs; };
}
`

// EvaluateFlake applies a Nix function to the outputs of the flake in dir, and returns the result as
// JSON. It evaluates only what the function uses.
func (c *Client) EvaluateFlake(ctx context.Context, dir, function string) (result []byte, err error) {
	fail := func(err error) ([]byte, error) {
		return nil, fmt.Errorf("evaluating the flake in %q: %w", dir, err)
	}
	if dir, err = filepath.Abs(dir); err != nil {
		return fail(err)
	}
	temp, err := os.MkdirTemp("", "tf-hosts-flake-")
	if err != nil {
		return fail(err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(temp)) }()
	if temp, err = filepath.EvalSymlinks(temp); err != nil { // Nix refuses a link in the path, as macOS has one
		return fail(err)
	}
	for name, text := range map[string]string{"flake.nix": outputsFlake, "function.nix": function} {
		if err := os.WriteFile(filepath.Join(temp, name), []byte(text), 0o600); err != nil {
			return fail(err)
		}
	}
	out, err := c.evaluate(ctx, dir, c.argv("nix", "eval", "--json",
		"--override-input", "flake", ".", "path:"+temp+"#result"))
	if err != nil {
		return fail(explainUntracked(dir, ".", err))
	}
	return []byte(out.stdout), nil
}
