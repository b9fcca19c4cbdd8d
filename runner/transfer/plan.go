package transfer

import (
	"cmp"
	"context"
	"fmt"
	"hash/crc32"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/runner/host"
)

const (
	// packSize is the average size of a pack of small paths. Each pack starts some programs on both machines.
	packSize = 4 << 20
	// frameSize is the most that a frame contains, and margin how far a delta looks before and after its place in the base. Together
	// they limit the memory of zstd.
	frameSize = 32 << 20
	margin    = 8 << 20
)

// pack is a part of a copy that is packed on its own: a large path, or some small ones.
type pack struct {
	paths, bases []nix.Info
}

// packs divides a copy. Where a pack ends depends only on its last path. So two hosts share most of their packs, even if each needs some
// paths of its own.
func (c Copy) packs(bases map[string]nix.Info) (all []pack) {
	var next pack
	end := func() {
		if len(next.paths) == 0 {
			return
		}
		if base := Size(next.bases); base+min(base, frameSize+2*margin)+min(Size(next.paths), frameSize) > c.Room {
			next.bases = nil
		}
		all = append(all, next)
		next = pack{}
	}
	for _, p := range inOrder(c.Paths) {
		if p.NarSize >= packSize || Size(next.paths)+p.NarSize > frameSize {
			end()
		}
		next.paths = append(next.paths, p)
		base, hasBase := bases[p.Path.Path]
		if hasBase && !slices.ContainsFunc(next.bases, func(other nix.Info) bool { return other.Path == base.Path }) {
			next.bases = append(next.bases, base)
		}
		if int64(crc32.ChecksumIEEE([]byte(p.Path.Path))%packSize) < p.NarSize {
			end()
		}
	}
	end()
	return all
}

// inOrder returns some paths so that each comes after those that it refers to. Among equals, the small ones come first, and stay together.
func inOrder(paths []nix.Info) []nix.Info {
	references := make(map[string][]string, len(paths))
	for _, p := range paths {
		references[p.Path.Path] = p.References
	}
	depths := map[string]int{}
	var depthOf func(path string) int
	depthOf = func(path string) int {
		refs, isSent := references[path]
		if depth, known := depths[path]; known || !isSent {
			return depth
		}
		depth := 1
		for _, ref := range refs {
			if ref != path {
				depth = max(depth, 1+depthOf(ref))
			}
		}
		depths[path] = depth
		return depth
	}
	return slices.SortedStableFunc(slices.Values(paths), func(a, b nix.Info) int {
		return cmp.Or(cmp.Compare(depthOf(a.Path.Path), depthOf(b.Path.Path)), cmp.Compare(min(a.NarSize/packSize, 1), min(b.NarSize/packSize, 1)))
	})
}

// window returns the part of a base for the frame that begins at an offset of its pack. It is at the same relative place.
func window(offset, packLength, baseLength int64) (from, length int64) {
	length = min(baseLength, frameSize+2*margin)
	from = int64(float64(offset)/float64(packLength)*float64(baseLength)) - margin
	return max(0, min(from, baseLength-length)), length
}

// ownScript prints the paths of the running system and of the profile, and then their hashes in the same order.
const ownScript = `
set --
for system in /run/current-system /nix/var/nix/profiles/system; do [ ! -e "$system" ] || set -- "$@" "$system"; done
paths=$(nix-store --query --requisites "$@") || exit
printf '%s\n' "$paths"
printf '%s\n' "$paths" | xargs -r nix-store --query --hash`

// FindBases returns, for each path, the most similar one that both the host and this machine have.
//
// A delta reveals something about its base, and this store has the systems of all nodes. So a host must show that it knows a path, with
// the hash of its contents. That also rules out a path that was built twice with different results.
func FindBases(ctx context.Context, conn *remote.Conn, store *nix.Client, paths []nix.Info) (map[string]nix.Info, error) {
	cmd := host.Command(ownScript) // Host.Ask would replace a lost connection, and for that wait for the copy that waits for this answer
	cmd.Timeout = host.Remaining(ctx)
	answer, err := host.AnswerOf(conn.RunInPersistentShell(ctx, cmd))
	if host.ExitCode(err) != 0 { // its store is not as it should be, and the copy may help
		return map[string]nix.Info{}, nil
	}
	if err != nil {
		return nil, fmt.Errorf("listing the paths of the host: %w", err)
	}
	hashes := claimsIn(answer.Words(), paths)
	known, err := store.Infos(ctx, slices.Sorted(maps.Keys(hashes)))
	return match(paths, slices.DeleteFunc(known, func(p nix.Info) bool { return p.NarHash != hashes[p.Path.Path] })), err
}

// maxClaims limits the paths that a host can have this machine look up.
const maxClaims = 20_000

// claimsIn returns the hashes in an answer of ownScript by their paths, as far as those could be a base for one of some paths.
func claimsIn(words []string, paths []nix.Info) map[string]string {
	wanted := map[string]bool{}
	for _, p := range paths {
		wanted[family(p.Path)] = true
	}
	hashes := map[string]string{}
	for i, path := range words[:len(words)/2] {
		isRelated := nix.IsStorePath(path) && wanted[family(nix.Path{Path: path})]
		if len(hashes) < maxClaims && isRelated && !mayBePrivateInput(path) {
			hashes[path] = words[len(words)/2+i]
		}
	}
	return hashes
}

// mayBePrivateInput reports whether a path may be an input of a flake other than nixpkgs. Its hash proves nothing, because anybody can read it in
// flake.lock. nixpkgs is public, and most systems contain it, so it is worth a delta.
func mayBePrivateInput(path string) bool {
	if family(nix.Path{Path: path}) != "source" {
		return false
	}
	_, err := os.Stat(path + "/pkgs/top-level/all-packages.nix")
	return err != nil
}

// match chooses a base for each path among those of its family, by size; the same version counts as closer. A path that
// has shrunk to a fraction gets none, because the host would read far more than it gains.
func match(paths, candidates []nix.Info) map[string]nix.Info {
	families := map[string][]nix.Info{}
	for _, c := range candidates {
		families[family(c.Path)] = append(families[family(c.Path)], c)
	}
	bases := map[string]nix.Info{}
	for _, p := range paths {
		distance := func(c nix.Info) int64 {
			d := max(c.NarSize-p.NarSize, p.NarSize-c.NarSize)
			if nameOf(c.Path) != nameOf(p.Path) {
				d += p.NarSize / 4
			}
			return d
		}
		if relatives := families[family(p.Path)]; len(relatives) > 0 {
			base := slices.MinFunc(relatives, func(a, b nix.Info) int { return cmp.Compare(distance(a), distance(b)) })
			if base.NarSize <= 4*p.NarSize {
				bases[p.Path.Path] = base
			}
		}
	}
	return bases
}

// nameOf returns a store path without its directory and its hash.
func nameOf(p nix.Path) string {
	_, name, _ := strings.Cut(filepath.Base(p.Path), "-")
	return name
}

// family returns the name of a path without its version, such as "openssl-bin" for openssl-3.5.1-bin.
func family(p nix.Path) string {
	name, version := p.Package()
	if version == "" {
		return name
	}
	return name + strings.TrimPrefix(nameOf(p), name+"-"+version)
}
