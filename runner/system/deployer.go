package system

import (
	"bytes"
	"context"
	_ "embed" // the script
	"os"
	"strings"

	"fediversity.eu/tf-hosts/runner/host"
)

// DeployerFunctions are the shell functions that look for this process on a host.
//
//go:embed deployer.sh
var DeployerFunctions string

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

// RunsDeployer reports whether this process runs on the host, or in one of its containers.
func RunsDeployer(ctx context.Context, h *host.Host) (bool, error) {
	res, err := h.Run(ctx, DeployerFunctions+`deployer_process "$1"`, nil, Deployer())
	return len(res.Stdout) > 0, err
}
