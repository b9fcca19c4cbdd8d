package transfer

import (
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"fediversity.eu/tf-hosts/internal/nix"
)

func info(generation int, name string, size int64, references ...string) nix.Info {
	return nix.Info{Path: nix.Path{Path: fmt.Sprintf("/nix/store/%032d-%s", generation, name), NarSize: size}, References: references}
}

func TestBaseIsTheClosestRelative(t *testing.T) {
	old := []nix.Info{
		info(0, "openssl-3.5.1", 8000), info(0, "openssl-3.5.1-bin", 2000), info(0, "python3-3.12.1", 1000), info(0, "python3-3.13.1", 1100),
		info(0, "data", 100), info(1, "data", 90_000),
	}
	for _, tt := range []struct {
		path nix.Info
		base int // in old, or -1
	}{
		{info(2, "openssl-3.5.2", 2000), 0},
		{info(2, "openssl-3.5.2-bin", 8000), 1},
		{info(2, "openssl-3.5.2-dev", 2000), -1},
		{info(2, "python3-3.12.1", 1090), 2},
		{info(2, "python3-3.13.2", 1090), 3},
		{info(2, "data", 80_000), 5},
		{info(2, "openssl-3.5.2", 100), -1},
	} {
		got := match([]nix.Info{tt.path}, old)[tt.path.Path.Path]
		if i := slices.IndexFunc(old, func(p nix.Info) bool { return p.Path == got.Path }); i != tt.base {
			t.Errorf("the base of %v is %q, want number %d", tt.path.Path, got.Path.Path, tt.base)
		}
	}
}

func TestOnlyRelatedStorePathsAreLookedUp(t *testing.T) {
	related := info(0, "app-1", 0).Path.Path
	words := strings.Fields(related + " --store " + info(0, "other-1", 0).Path.Path + " /etc/x-app-1 a b c d")
	if got := claimsIn(words, []nix.Info{info(1, "app-2", 0)}); len(got) != 1 || got[related] != "a" {
		t.Errorf("claims = %q, want only %s", got, related)
	}
}

func TestInputOfAFlakeIsNeverABase(t *testing.T) {
	claim := []string{info(0, "source", 0).Path.Path, "the hash in flake.lock"}
	if got := claimsIn(claim, []nix.Info{info(1, "source", 0), info(1, "source-2", 0)}); len(got) > 0 {
		t.Errorf("claims = %q, want none", got)
	}
	nixpkgs := filepath.Join(t.TempDir(), filepath.Base(claim[0]))
	if err := os.MkdirAll(nixpkgs+"/pkgs/top-level/all-packages.nix", 0o700); err != nil || mayBePrivateInput(nixpkgs) {
		t.Errorf("nixpkgs counts as private (%v)", err)
	}
}

func TestPacksHaveEachPathAfterItsReferences(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var paths []nix.Info
		for i, size := range rapid.SliceOf(rapid.Int64Range(1, 3*frameSize)).Draw(t, "sizes") {
			p := info(rapid.IntRange(0, 1000).Draw(t, "hash"), fmt.Sprint("p", i), size)
			paths = append(paths, p)
			for _, other := range rapid.SliceOfN(rapid.SampledFrom(paths), 0, 3).Draw(t, "references") {
				paths[i].References = append(paths[i].References, other.Path.Path)
			}
		}
		slices.SortFunc(paths, func(a, b nix.Info) int { return strings.Compare(a.Path.Path, b.Path.Path) })
		sent := map[string]bool{}
		for _, p := range (Copy{Paths: paths}).packs(nil) {
			if len(p.paths) > 1 && Size(p.paths) > frameSize {
				t.Fatalf("a pack of %d paths has %d bytes", len(p.paths), Size(p.paths))
			}
			for _, path := range p.paths {
				sent[path.Path.Path] = true
				if i := slices.IndexFunc(path.References, func(ref string) bool { return !sent[ref] }); i >= 0 {
					t.Fatalf("%s comes before %s", path.Path.Path, path.References[i])
				}
			}
		}
		if len(sent) != len(paths) {
			t.Fatalf("%d of %d paths are sent", len(sent), len(paths))
		}
	})
}

func TestHostsWithPathsOfTheirOwnShareTheOtherPacks(t *testing.T) {
	var common []nix.Info
	for i := range 600 {
		common = append(common, info(i+1, "package", 300_000))
	}
	made := map[string]bool{}
	for _, p := range (Copy{Paths: common}).packs(nil) {
		made[fmt.Sprint(p)] = true
	}
	other := Copy{Paths: append([]nix.Info{info(0, "own", 1_000_000)}, common...)}.packs(nil)
	if own := slices.DeleteFunc(other, func(p pack) bool { return made[fmt.Sprint(p)] }); len(own) > 2 || len(made) < 20 {
		t.Errorf("%d of %d packs are not shared", len(own), len(made))
	}
}

func TestDeltasNeedRoomOnTheHost(t *testing.T) {
	p := info(1, "app", 1000)
	for room, want := range map[int64]int{math.MaxInt64: 1, 3000: 1, 2999: 0} {
		c := Copy{Paths: []nix.Info{p}, Room: room}
		if got := len(c.packs(map[string]nix.Info{p.Path.Path: info(0, "app", 1000)})[0].bases); got != want {
			t.Errorf("with %d bytes of room, a pack has %d bases, want %d", room, got, want)
		}
	}
}
