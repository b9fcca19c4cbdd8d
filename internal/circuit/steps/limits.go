package steps

import (
	"errors"
	"fmt"
	"strings"

	"github.com/dustin/go-humanize"
)

// A parser needs 16 bytes or more for each line or word, so the limit on the output of a script does not protect the
// memory. These limits apply before anything is split. The scripts have some of them too, but a host can ignore those.
const (
	// maxLines and maxText are for the answer to one section. Encoded files do not count as text.
	maxLines = 100_000
	maxText  = 2 << 20
	// maxEncoded is for a file that the shell function content prints.
	maxEncoded = 4 << 20
	// maxSettings is for a file with the settings of one step, such as a cron job.
	maxSettings = 128 << 10
	// maxKeys is how many authorized keys a reading lists.
	maxKeys = 10_000
	// maxCaptured is for each output of a command.
	maxCaptured = 64 << 10
)

var errTooLarge = errors.New("the host's response is too large")

// checkSize returns an error if an answer is too large to split into lines and words.
func checkSize(out string) error {
	if strings.Count(out, "\n") > maxLines {
		return fmt.Errorf("%w: it has more than %d lines", errTooLarge, maxLines)
	}
	size := 0
	for line := range strings.Lines(out) {
		if !isEncodedFile(line) {
			size += len(line)
		}
	}
	if size > maxText {
		return fmt.Errorf("%w: it has more than %s of text", errTooLarge, humanize.IBytes(maxText))
	}
	return nil
}

// isEncodedFile reports whether the shell function content can have printed a line.
func isEncodedFile(line string) bool {
	const alphabet = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/=\n"
	encoded, ok := strings.CutPrefix(strings.TrimPrefix(line, "y"), "f ") // a preview puts "y" before it
	return ok && len(encoded) < 2*maxEncoded && strings.TrimLeft(encoded, alphabet) == ""
}
