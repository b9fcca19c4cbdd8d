package doctor

import "golang.org/x/sys/unix"

// noExec is the statfs flag of a file system that is mounted with noexec.
const noExec = unix.MNT_NOEXEC
