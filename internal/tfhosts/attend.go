package tfhosts

import "os/exec"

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
