package nix

import (
	"archive/tar"
	"context"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
)

// WriteCache writes a tar archive of a binary cache that has only these paths. "nix copy" would add their closures.
func (c *Client) WriteCache(ctx context.Context, w io.Writer, paths []string) error {
	archive := tar.NewWriter(w)
	infos := map[string]referrer{}
	for _, path := range slices.Backward(paths) { // the closure of the last path often has all others
		if _, known := infos[path]; !known {
			closure, err := c.closureInfo(ctx, path)
			if err != nil {
				return err
			}
			maps.Copy(infos, closure)
		}
		if err := c.addToCache(ctx, archive, infos[path]); err != nil {
			return fmt.Errorf("packing %q: %w", path, err)
		}
	}
	return archive.Close()
}

func (c *Client) addToCache(ctx context.Context, archive *tar.Writer, p referrer) error {
	hash, _, _ := strings.Cut(filepath.Base(p.Path), "-")
	info := fmt.Sprintf("StorePath: %s\nURL: %s.nar\nCompression: none\nNarHash: %s\nNarSize: %d\nReferences: %s\n",
		p.Path, hash, p.NarHash, p.NarSize, strings.ReplaceAll(strings.Join(p.References, " "), filepath.Dir(p.Path)+"/", ""))
	if err := archive.WriteHeader(&tar.Header{Name: hash + ".narinfo", Mode: 0o600, Size: int64(len(info))}); err != nil {
		return err
	}
	if _, err := io.WriteString(archive, info); err != nil {
		return err
	}
	if err := archive.WriteHeader(&tar.Header{Name: hash + ".nar", Mode: 0o600, Size: p.NarSize}); err != nil {
		return err
	}
	argv := c.argv("nix-store", "--dump", p.Path)
	dump := exec.CommandContext(ctx, argv[0], argv[1:]...)
	dump.Env, dump.Stdout = append(os.Environ(), c.cfg.Env...), archive
	return dump.Run()
}
