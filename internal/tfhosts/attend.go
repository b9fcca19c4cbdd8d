package tfhosts

import (
	"os/exec"
	"strings"
)

// Attend lets a program ask the user, as ssh does for a passphrase. Call it before the program starts, and end after it has ended. onQuestion
// is called before each question, and its result after the answer; it may be nil.
//
// An Attend is nil if nobody is at a terminal.
type Attend func(cmd *exec.Cmd, onQuestion func() (answered func())) (end func())

// Run runs a program that may ask.
func (attend Attend) Run(cmd *exec.Cmd, onQuestion func() (answered func())) error {
	if attend != nil {
		defer attend(cmd, onQuestion)()
	}
	return cmd.Run()
}

// IsQuestion reports whether a program that is silent after a text probably waits for an answer.
func IsQuestion(text string) bool {
	sentence := strings.TrimSpace(text)
	if sentence == "" || strings.HasSuffix(sentence, "...") && !strings.Contains(strings.ToLower(sentence), "press") {
		return false
	}
	return !strings.HasSuffix(text, "\n") || strings.HasSuffix(sentence, ":") || strings.HasSuffix(sentence, "?")
}
