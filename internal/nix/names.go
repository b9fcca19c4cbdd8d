package nix

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// ErrNames means that an expression does not work as a function from a submission to a list of names.
var ErrNames = errors.New("the expression must be a Nix function that takes the JSON object in DEPLOYMENT and returns a list of names")

// applyNames applies a function to the submission. The submission never becomes Nix code: the path of its file
// is an argument, and the file is read as JSON.
const applyNames = `{ submission }:
let
  f = (
%s
  );
  g = if builtins.isPath f || builtins.isString f then import f else f;
in
g (builtins.fromJSON (builtins.readFile submission))`

// Names applies a Nix function to a submission, and returns the names that it selects. expr is the
// function or the path of a file that contains it. Relative paths in it are relative to dir. submission
// is the absolute path of a JSON file. The error wraps ErrNames if expr is at fault.
func (c *Client) Names(ctx context.Context, dir, expr, submission string) ([]string, error) {
	fail := func(err error) ([]string, error) {
		if errors.As(err, new(*commandError)) {
			err = fmt.Errorf("%w: %w", ErrNames, err)
		}
		return nil, fmt.Errorf("evaluating the published names: %w", err)
	}
	// Parse expr alone first: something incomplete must not become an expression between the parentheses.
	if _, err := c.runIn(ctx, dir, c.argv("nix-instantiate", "--parse", "-E", expr), nil); err != nil {
		return fail(err)
	}
	res, err := c.runIn(ctx, dir, c.argv("nix-instantiate", "--eval", "--strict", "--json", "-E", fmt.Sprintf(applyNames, expr),
		"--argstr", "submission", submission), nil)
	if err != nil {
		return fail(err)
	}
	var items []*string // a null would become an empty name
	text := strings.TrimSpace(res.stdout)
	if !strings.HasPrefix(text, "[") || json.Unmarshal([]byte(text), &items) != nil || slices.Contains(items, nil) {
		return fail(fmt.Errorf("%w, but it returned %.200s", ErrNames, text))
	}
	names := make([]string, len(items))
	for i, item := range items {
		names[i] = *item
	}
	return names, nil
}
