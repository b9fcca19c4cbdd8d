package remote

import _ "embed" // the script

// LockFunctions are the shell functions of a host's lock: try_lock and share_lock.
//
//go:embed lock.sh
var LockFunctions string
