package remote

import (
	"bytes"
	"context"
	"errors"
	"os"
	"os/exec"
	"strings"
)

// ErrOwnHost means that a host was not rebooted, because this process would end with it.
var ErrOwnHost = errors.New("tf-hosts runs on this machine, and would end with it")

// DeployerFunction defines deployer_process, which gets the result of Deployer. It prints the directory of this process in /proc, and
// fails on another machine. Only root and the user of this process can find it.
const DeployerFunction = `deployer_process() {
	[ -n "$1" ] || return
	found=$(grep -ls -e "$1" /proc/[0-9]*/stat)
	[ -n "$found" ] && echo "${found%%/stat*}"
}
`

// Deployer returns a pattern for grep that matches /proc/PID/stat of this process only, or "" if
// there is no such file, as on macOS. It has the start time and the addresses of code and stack.
// Unlike a host name or a process ID, they are the same inside and outside of a container.
func Deployer() string {
	stat, err := os.ReadFile("/proc/self/stat")
	// These are the numbers of the fields in proc_pid_stat(5). The state follows the name.
	const state, startTime, startCode, startStack = 3, 22, 26, 28
	fields := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:]))
	if err != nil || len(fields) <= startStack-state || fields[startStack-state] == "0" {
		return ""
	}
	return fields[startTime-state] + " [0-9]* [0-9]* [0-9]* " + strings.Join(fields[startCode-state:startStack-state+1], " ")
}

// RunsDeployer reports whether this process runs on the host, or in one of its containers. A login that may not become root cannot
// look at the processes of other users, so the host also counts if it has the boot of this machine.
func (c *Conn) RunsDeployer(ctx context.Context, become bool) (bool, error) {
	ownBoot, _ := exec.CommandContext(ctx, "/bin/sh", "-c", BootIDScript).Output() // macOS has none
	script := "boot=$(\n" + BootIDScript + ")\n" + findTools + DeployerFunction + `[ "${boot:-none}" != "$2" ] || echo boot; deployer_process "$1"`
	res, err := c.Run(ctx, Command{Script: script, Args: []string{Deployer(), strings.TrimSpace(string(ownBoot))}, Become: become})
	return len(res.Stdout) > 0, err
}

const findTools = "PATH=$PATH:/run/current-system/sw/bin:/usr/bin:/bin\n"
