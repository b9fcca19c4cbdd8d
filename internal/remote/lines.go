package remote

import _ "embed" // the script

// LineFunctions define one_line, and an echo that prints exactly one line in dash, bash and BusyBox. They come before each script that
// writes a record or an answer, so that text from the users of a host cannot add a line.
//
//go:embed lines.sh
var LineFunctions string
