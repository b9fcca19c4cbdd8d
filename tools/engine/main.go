// Command engine finds or downloads OpenTofu as tf-hosts does, and prints its path. tools/deps runs it.
package main

import (
	"context"
	"fmt"
	"os"

	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
	"fediversity.eu/tf-hosts/internal/tofu/tofutest"
)

func main() {
	cfg := tofutest.Config()
	cfg.Events = func(e tfhosts.Event) { fmt.Fprintln(os.Stderr, "deps:", e.Message) }
	engine, err := tofu.Get(context.Background(), cfg)
	if err != nil {
		fmt.Fprintln(os.Stderr, "deps:", err)
		os.Exit(1)
	}
	fmt.Println(engine.Path)
}
