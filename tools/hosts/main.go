// Command hosts manages test hosts for the Makefile and for developers:
//
//	images TARGET     builds the missing images for the demo, the tests, the slow tests or the virtual machines: all, tests, slow or vm
//	sweep             removes hosts of processes that have died
//	up N              boots N hosts until Ctrl-C, and prints how to log in
//	fleet BINARY DIR  boots the two hosts of the tutorial until Ctrl-C, and writes their files to DIR
//	cloud DIR         runs a cloud until Ctrl-C, and writes the OpenTofu module for its machines to DIR
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"strconv"
	"syscall"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "hosts: error:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, args []string) error {
	cfg := fleettest.Config{Events: func(e tfhosts.Event) { fmt.Fprintln(os.Stderr, "hosts:", e.Message) }}
	switch {
	case len(args) == 2 && args[0] == "images":
		cfg.Hosts = hostsOf(args[1])
		return fleettest.BuildImages(ctx, cfg)
	case len(args) == 1 && args[0] == "sweep":
		swept, err := fleettest.Sweep(ctx, cfg)
		for _, dir := range swept {
			fmt.Fprintln(os.Stderr, "hosts: removed", dir)
		}
		return err
	case len(args) == 2 && args[0] == "up":
		n, err := strconv.Atoi(args[1])
		if err != nil {
			return fmt.Errorf("reading the number of hosts: %w", err)
		}
		cfg.Hosts = fleettest.Hosts(n)
		return up(ctx, cfg)
	case len(args) == 3 && args[0] == "fleet":
		return fleet(ctx, cfg, args[1], args[2])
	case len(args) == 2 && args[0] == "cloud":
		return cloud(ctx, cfg, args[1])
	}
	return errors.New("usage: hosts images TARGET | sweep | up N | fleet BINARY DIR | cloud DIR")
}

// hostsOf returns a host with each image that a target of tools/deps needs.
func hostsOf(target string) (hosts []fleettest.HostConfig) {
	images := []fleettest.Image{fleettest.Plain}
	switch target {
	case "tests":
		images = fleettest.QuickImages()
	case "slow":
		images = fleettest.Images()
	case "vm":
		return []fleettest.HostConfig{{VM: fleettest.SystemdBoot}, {VM: fleettest.GRUB}, {VM: fleettest.GRUBOnBtrfs}}
	}
	for _, image := range images {
		hosts = append(hosts, fleettest.HostConfig{Image: image})
	}
	return hosts
}

func cloud(ctx context.Context, cfg fleettest.Config, dir string) error {
	cfg.Events = nil
	c, err := fleettest.StartCloud(ctx, cfg)
	if err != nil {
		return err
	}
	if err = c.WriteModule(dir); err == nil {
		fmt.Printf("module:   %s\nkey_file: %s\nAPI:      %s/machines\n", dir, c.KeyFile(), c.URL())
		<-ctx.Done()
	}
	return errors.Join(err, c.Close())
}

func up(ctx context.Context, cfg fleettest.Config) error {
	f, err := fleettest.Start(ctx, cfg)
	if err != nil {
		return err
	}
	for _, h := range f.Hosts {
		fmt.Printf("%s\t%s\tssh -i %s root@%s\n", h.Name, h.HostKey(), f.KeyFile(), h.Addr())
	}
	<-ctx.Done()
	return f.Close()
}
