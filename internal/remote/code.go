package remote

import (
	"bytes"
	"compress/gzip"
	"encoding/base64"
	"errors"
	"io"
	"strconv"
	"strings"

	"al.essio.dev/pkg/shellescape"
)

// sentCode is the code that a persistent shell keeps in its variables. The scripts of a deploy share most of their functions, and an empty line
// follows each function, so each paragraph is sent once. The zero value is a new shell.
type sentCode struct {
	// variables has the name for each paragraph. unsent has the assignments that the next line begins with.
	variables map[string]string
	unsent    strings.Builder
	// isPlain is set if the host has failed to unpack code.
	isPlain bool
}

const (
	// packFrom is the size of code that is worth a start of base64 and gzip.
	packFrom = 12 << 10
	// cannotUnpack takes the place of an exit code if one of them is missing. Nothing has run then.
	cannotUnpack = "plain"
)

var errCannotUnpack = errors.New("the host cannot unpack the script")

// quote returns a word of the shell for a text. If the text is code, that word needs the result of assign.
func (c *sentCode) quote(text string, isCode bool) string {
	if !isCode {
		return shellescape.Quote(text)
	}
	if c.variables == nil {
		c.variables = map[string]string{}
	}
	var word strings.Builder
	for part := range strings.SplitAfterSeq(text, "\n\n") {
		if c.variables[part] == "" {
			c.variables[part] = "__" + strconv.Itoa(len(c.variables))
			c.unsent.WriteString(c.variables[part] + "=" + shellescape.Quote(part) + ";")
		}
		word.WriteString("$" + c.variables[part])
	}
	return `"` + word.String() + `"`
}

// assign returns a command that sets the new variables, or fails if the host cannot unpack them.
func (c *sentCode) assign() string {
	text := c.unsent.String()
	c.unsent.Reset()
	if len(text) < packFrom || c.isPlain {
		return text + ":"
	}
	var packed bytes.Buffer
	w := gzip.NewWriter(&packed)
	_, _ = io.WriteString(w, text) // a buffer takes everything
	_ = w.Close()
	return "__rest=$(printf %s " + base64.StdEncoding.EncodeToString(packed.Bytes()) + ` | base64 -d | gzip -d) && eval "$__rest"`
}
