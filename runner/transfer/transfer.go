// Package transfer sends store paths to a host, with as few bytes as the link is worth.
//
// A copy is one stream for a program on the host: the paths in the order of their references, each with a header. The stream is cut into
// frames, which unpack.sh joins again. A frame is compressed, or is a delta against older paths that both machines have, or is sent as it
// is if the link is faster than packing. Nix checks the hash of each path, so a wrong frame cannot get into the store.
//
// plan.go divides a copy into packs, pack.go turns each of them into frames, once for all hosts, and send.go sends those.
package transfer

import (
	"archive/tar"
	"bytes"
	"context"
	_ "embed" // the script
	"fmt"
	"path/filepath"
	"strings"

	"fediversity.eu/tf-hosts/internal/nix"
)

// Copy is what a host gets.
type Copy struct {
	// Paths are sorted by path. The host has everything else that they refer to.
	Paths []nix.Info
	// Bases returns an older path for some of the Paths; see FindBases. It is only called if deltas can be sent and are worth it. It may be nil.
	Bases func(context.Context) (map[string]nix.Info, error)
	// Room is how many bytes the host has for temporary files. Deltas need them.
	Room int64
	// Unpackers are the programs of the host, among "zstd" and "gzip".
	Unpackers []string
	// Repair replaces paths that the host counts as valid.
	Repair bool
}

// Size returns the unpacked size of some paths in bytes.
func Size(paths []nix.Info) (n int64) {
	for _, p := range paths {
		n += p.NarSize
	}
	return n
}

//go:embed unpack.sh
var unpackScript string

// receiver is the program that reads the stream on the host, and the format that it expects.
type receiver struct {
	// function is a function of unpack.sh.
	function string
	// begin and end are the first and the last bytes.
	begin, end []byte
	// around returns what comes before and after the NAR of a path.
	around func(nix.Info) (before, after []byte)
}

func (c Copy) receiver() receiver {
	if c.Repair {
		return receiver{function: "repair", end: make([]byte, 2*tarBlock), around: inBinaryCache}
	}
	return receiver{function: "import", begin: nix.Greeting(), around: func(p nix.Info) (before, after []byte) { return p.ImportRequest(), nil }}
}

const tarBlock = 512

// inBinaryCache returns what surrounds the NAR of a path in a tar archive of a binary cache.
func inBinaryCache(p nix.Info) (before, after []byte) {
	hash, _, _ := strings.Cut(filepath.Base(p.Path.Path), "-")
	info := fmt.Sprintf("StorePath: %s\nURL: %s.nar\nCompression: none\nNarHash: %s\nNarSize: %d\nReferences: %s\n",
		p.Path.Path, hash, p.NarHash, p.NarSize, strings.ReplaceAll(strings.Join(p.References, " "), nix.DefaultStore+"/", ""))
	for _, signature := range p.Signatures {
		info += "Sig: " + signature + "\n"
	}
	var b bytes.Buffer
	archive := tar.NewWriter(&b) // the names are short, and a buffer takes everything, so nothing can fail
	_ = archive.WriteHeader(&tar.Header{Name: hash + ".narinfo", Mode: 0o600, Size: int64(len(info))})
	_, _ = archive.Write([]byte(info))
	_ = archive.WriteHeader(&tar.Header{Name: hash + ".nar", Mode: 0o600, Size: p.NarSize})
	return b.Bytes(), make([]byte, -p.NarSize&(tarBlock-1))
}
