// Command tf-hosts deploys NixOS systems and configures Linux hosts from an OpenTofu graph.
//
// Each verb has a file of its own, named after it: status.go is "tf-hosts status". The verbs
// of OpenTofu without additional flags share tofu.go.
package main

import (
	"os"

	"fediversity.eu/tf-hosts/internal/circuit/provider"
)

func main() {
	if provider.IsPlugin(os.Args[0]) {
		os.Exit(servePlugin())
	}
	os.Exit(newProgram().main(os.Args[1:]))
}
