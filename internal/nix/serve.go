package nix

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// "nix-store --serve" reads requests until its input ends. It is the other side of nix-copy-closure and of Hydra's builders, so its
// protocol has not changed these requests since Nix 2.1. The source is src/libstore/serve-protocol.hh of Nix.
//
// No command of Nix can do the same: "nix-store --import" checks no hash and drops the signatures, and "nix copy" needs answers, so
// its output can neither be packed in advance nor be used twice.
const (
	serveMagic   = 0x390c9deb
	serveVersion = 0x205

	opQueryPathInfos = 2
	opDumpStorePath  = 3
	opAddToStoreNar  = 9
)

// GreetingSize is the number of bytes that "nix-store --serve" prints before its first answer.
const GreetingSize = 16

// Info is what a store records about a path.
type Info struct {
	Path
	// NarHash has the form of "nix-store --query --hash".
	NarHash                string
	Deriver, CA            string // may be empty
	References, Signatures []string
}

// Greeting returns the beginning of each input of "nix-store --serve".
func Greeting() []byte { return appendNumbers(nil, serveMagic, serveVersion) }

// ImportRequest returns the request that makes "nix-store --serve --write" add a path. The NAR of the path follows it. Nix checks its
// hash, and keeps the signatures without checking them.
func (i Info) ImportRequest() []byte {
	b := appendNumbers(nil, opAddToStoreNar)
	b = appendTexts(b, i.Path.Path, i.Deriver, i.NarHash)
	b = appendList(b, i.References)
	b = appendNumbers(b, 0, uint64(i.NarSize), 0) // it is registered now, and was not built there
	b = appendList(b, i.Signatures)
	return appendTexts(b, i.CA)
}

// DumpRequest returns an input for "nix-store --serve". After its greeting, that prints the NARs of the paths, one after the other.
func DumpRequest(paths []Info) []byte {
	b := Greeting()
	for _, p := range paths {
		b = appendTexts(appendNumbers(b, opDumpStorePath), p.Path.Path)
	}
	return b
}

// Infos returns what this store records about some paths, sorted by path. Those that it does not have are left out.
func (c *Client) Infos(ctx context.Context, paths []string) (infos []Info, _ error) {
	if err := CheckStorePaths(paths...); err != nil {
		return nil, err
	}
	err := c.serve(ctx, appendList(appendNumbers(Greeting(), opQueryPathInfos), paths), func(answer io.Reader) error {
		r := wireReader{from: answer}
		for path := r.text(); path != ""; path = r.text() {
			info := Info{Path: Path{Path: path}, Deriver: r.text(), References: r.list()}
			r.number() // the size of a download
			info.NarSize, info.NarHash, info.CA, info.Signatures = int64(r.number()), r.text(), r.text(), r.list()
			infos = append(infos, info)
		}
		return r.err
	})
	if err != nil {
		return nil, fmt.Errorf("reading the records of %d store paths: %w", len(paths), err)
	}
	return infos, nil
}

// ErrDamaged means that a path of this store does not have the contents that Nix has recorded.
var ErrDamaged = errors.New("a path in the Nix store of this machine is damaged")

// Dump calls read with the NARs of some paths, one after the other. read has to read all of them.
func (c *Client) Dump(ctx context.Context, paths []Info, read func(nars io.Reader) error) error {
	return c.serve(ctx, DumpRequest(paths), read)
}

// serve runs "nix-store --serve", and calls read with what follows its greeting. If that is shorter or longer than read expects, the error
// is ErrDamaged.
func (c *Client) serve(ctx context.Context, input []byte, read func(io.Reader) error) error {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	argv := c.argv("nix-store", "--serve")
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	var stderr bytes.Buffer
	cmd.Env, cmd.Stdin, cmd.Stderr = append(os.Environ(), c.cfg.Env...), bytes.NewReader(input), &stderr
	stdout, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if errors.Is(err, exec.ErrNotFound) || errors.Is(err, os.ErrNotExist) {
		err = fmt.Errorf("%w: %w", ErrNotInstalled, err)
	}
	if err != nil {
		return fmt.Errorf("running nix-store: %w", err)
	}
	answer := &endless{from: stdout}
	if _, err = io.CopyN(io.Discard, answer, GreetingSize); err == nil {
		err = read(answer)
	}
	if err == nil {
		if n, _ := stdout.Read([]byte{0}); n > 0 {
			err = ErrDamaged
		}
	}
	if err != nil && !errors.Is(err, errEnded) {
		stop()
		_ = cmd.Wait() // it was killed
		return err
	}
	switch failed := cmd.Wait(); {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case failed != nil:
		return fmt.Errorf("running nix-store: %w: %s", failed, tfhosts.Printable(errorText(WithoutColours(stderr.String()), false)))
	case err != nil:
		return ErrDamaged
	}
	return nil
}

var errEnded = errors.New("the output of nix-store has ended")

// endless replaces io.EOF, which a reader could take for the regular end, or for that of its own writer.
type endless struct{ from io.Reader }

func (e *endless) Read(b []byte) (int, error) {
	n, err := e.from.Read(b)
	if errors.Is(err, io.EOF) {
		err = errEnded
	}
	return n, err
}

// A number has 8 bytes. A text is its length and its bytes, padded to a multiple of 8. A list is its length and its texts.

func appendNumbers(b []byte, numbers ...uint64) []byte {
	for _, n := range numbers {
		b = binary.LittleEndian.AppendUint64(b, n)
	}
	return b
}

func appendTexts(b []byte, texts ...string) []byte {
	for _, text := range texts {
		b = append(appendNumbers(b, uint64(len(text))), text...)
		b = append(b, make([]byte, -len(text)&7)...)
	}
	return b
}

func appendList(b []byte, texts []string) []byte {
	return appendTexts(appendNumbers(b, uint64(len(texts))), texts...)
}

// wireReader returns zero values after its first error.
type wireReader struct {
	from io.Reader
	err  error
}

func (r *wireReader) number() (n uint64) {
	if r.err == nil {
		r.err = binary.Read(r.from, binary.LittleEndian, &n)
	}
	return n
}

func (r *wireReader) text() string {
	const longest = 1 << 16
	n := r.number()
	if n > longest {
		r.err = fmt.Errorf("nix-store has announced a text of %d bytes", n)
	}
	if r.err != nil {
		return ""
	}
	b := make([]byte, n+-n&7)
	if _, r.err = io.ReadFull(r.from, b); r.err != nil {
		return ""
	}
	return string(b[:n])
}

func (r *wireReader) list() (texts []string) {
	for n := r.number(); n > 0 && r.err == nil; n-- {
		texts = append(texts, r.text())
	}
	return texts
}
