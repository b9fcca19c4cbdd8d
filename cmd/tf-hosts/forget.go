package main

import (
	"github.com/spf13/cobra"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func newForgetCommand(p *program, verb tfhosts.Verb, run flow) *cobra.Command {
	c := newTofuCommand(p, verb, run)
	c.Long = `Removes the steps and handlers of a host from the state, in all circuits and
modules. If the host is a NixOS node, it removes the node too. The host stays
as it is. HOST is a key in "hosts", the name of a node, or an address.

Remove the host from your configuration as well. Otherwise the next apply
treats it as new.

It shows what it removes. On a terminal, it then asks. In scripts and in CI,
it needs -auto-approve. With -dry-run, it changes nothing.`
	c.Example = `  tf-hosts forget web3
  tf-hosts forget -auto-approve 203.0.113.10:2222`
	return c
}
