package fleettest

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
)

//go:embed cloud.tf
var cloudModule string

// Mishap is what goes wrong when a Cloud creates a machine.
type Mishap string

const (
	NoMishap Mishap = "none"
	Fails    Mishap = "fails"  // the cloud reports an error, and creates nothing
	Silent   Mishap = "silent" // the machine exists, but does not answer
)

// Cloud boots and removes hosts of a fleet when the resources of its OpenTofu module ask for it. Its HTTP API is:
//
//	PUT    /machines/ID?name=NAME&address=11&image=nixos
//	DELETE /machines/ID
//	GET    /machines
//	PUT    /mishaps/NAME/MISHAP
type Cloud struct {
	*Fleet
	// OnCreate, if it is set, is called when a machine has booted, before OpenTofu gets the answer.
	OnCreate func(name string)

	server *httptest.Server

	busy     sync.Mutex // guards the fields below, for a whole request
	machines map[string]cloudMachine
	created  map[string]int
	mishaps  map[string]Mishap
}

type cloudMachine struct {
	name string
	host *Host
}

// StartCloud starts a cloud without machines. It ignores cfg.Hosts.
func StartCloud(ctx context.Context, cfg Config) (*Cloud, error) {
	cfg.Hosts = Hosts(0)
	f, err := Start(ctx, cfg)
	if err != nil {
		return nil, err
	}
	c := &Cloud{Fleet: f, machines: map[string]cloudMachine{}, created: map[string]int{}, mishaps: map[string]Mishap{}}
	mux := http.NewServeMux()
	handle := func(pattern string, do func(context.Context, http.ResponseWriter, *http.Request) error) {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, req *http.Request) {
			if err := do(context.WithoutCancel(req.Context()), w, req); err != nil { // a cloud goes on if its client is killed
				http.Error(w, err.Error(), http.StatusInternalServerError)
			}
		})
	}
	handle("PUT /machines/{id}", func(ctx context.Context, _ http.ResponseWriter, req *http.Request) error {
		address, err := strconv.Atoi(req.FormValue("address"))
		if err != nil {
			return err
		}
		err = c.Create(ctx, req.PathValue("id"), req.FormValue("name"), address, req.FormValue("image"))
		if err == nil && c.OnCreate != nil {
			c.OnCreate(req.FormValue("name"))
		}
		return err
	})
	handle("DELETE /machines/{id}", func(ctx context.Context, _ http.ResponseWriter, req *http.Request) error {
		return c.delete(ctx, req.PathValue("id"))
	})
	handle("GET /machines", func(_ context.Context, w http.ResponseWriter, _ *http.Request) error {
		c.busy.Lock()
		defer c.busy.Unlock()
		for id, m := range c.machines {
			if _, err := fmt.Fprintf(w, "%s\t%s\t%s\tcreations of this name: %d\n", m.name, m.host.Addr(), id, c.created[m.name]); err != nil {
				return err
			}
		}
		return nil
	})
	handle("PUT /mishaps/{name}/{mishap}", func(ctx context.Context, _ http.ResponseWriter, req *http.Request) error {
		return c.SetMishap(ctx, req.PathValue("name"), Mishap(req.PathValue("mishap")))
	})
	c.server = httptest.NewServer(mux)
	return c, nil
}

// NewCloud starts a cloud for a test, as New starts a fleet.
func NewCloud(t testing.TB) *Cloud {
	t.Helper()
	Require(t)
	Tool(t, "curl")
	if err := raiseInotify(); err != nil {
		t.Log(err) // if the limit is too low, the hosts report it
	}
	c, err := StartCloud(t.Context(), Config{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := c.Close(); err != nil {
			t.Error(err)
		}
	})
	return c
}

// Close removes the cloud with all its machines.
func (c *Cloud) Close() error {
	c.server.Close()
	return c.Fleet.Close()
}

// URL returns the address of the API.
func (c *Cloud) URL() string { return c.server.URL }

// WriteModule writes the OpenTofu module of one machine into dir.
func (c *Cloud) WriteModule(dir string) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	text := strings.NewReplacer("@url@", c.URL(), "@dir@", c.dir, "@subnet@", c.Gateway()+"/24").Replace(cloudModule)
	return os.WriteFile(filepath.Join(dir, "main.tf"), []byte(text), 0o644)
}

// Create boots a machine with a new host key. address is the last number of its address, and image is "nixos" or "debian".
func (c *Cloud) Create(ctx context.Context, id, name string, address int, image string) error {
	c.busy.Lock()
	defer c.busy.Unlock()
	index := address - firstAddress
	switch {
	case c.mishaps[name] == Fails:
		return fmt.Errorf("creating %q: out of capacity", name)
	case image != "nixos" && image != "debian":
		return fmt.Errorf("creating %q: unknown image %q", name, image)
	case index < 0 || index >= maxHosts || slices.ContainsFunc(c.Hosts, func(h *Host) bool { return h.index == index }):
		c.created[name]++ // a real cloud would have taken another address
		return fmt.Errorf("creating %q: the address %d is invalid or in use", name, address)
	}
	c.created[name]++
	h, err := c.add(ctx, index)
	if err != nil {
		return fmt.Errorf("creating %q: %w", name, err)
	}
	c.machines[id] = cloudMachine{name, h}
	if image == "debian" {
		if err := h.RemoveNixOS(ctx); err != nil {
			return err
		}
	}
	if c.mishaps[name] == Silent {
		if err := h.Cut(ctx); err != nil {
			return err
		}
	}
	return os.WriteFile(filepath.Join(c.dir, filepath.Base(id)+".pub"), []byte(h.HostKey()), 0o644)
}

// add boots one more host.
func (c *Cloud) add(ctx context.Context, index int) (*Host, error) {
	img, err := findImage(c.cfg.CacheDir, HostConfig{})
	if err != nil {
		return nil, err
	}
	h := newHost(c.Fleet, index, HostConfig{Name: fmt.Sprint("m", index+firstAddress)}, img)
	c.Hosts = append(c.Hosts, h)
	if err := h.create(ctx); err != nil {
		return nil, err
	}
	// The bridge may remember the hardware address of an earlier host.
	_, err = command(ctx, "ip", "neighbour", "flush", "to", h.Addr(), "dev", c.bridge)
	return h, err
}

// delete removes a machine, unless it is gone.
func (c *Cloud) delete(ctx context.Context, id string) error {
	c.busy.Lock()
	defer c.busy.Unlock()
	m, ok := c.machines[id]
	if !ok {
		return nil
	}
	h := m.host
	delete(c.machines, id)
	c.Hosts = slices.DeleteFunc(c.Hosts, func(other *Host) bool { return other == h })
	h.end()
	var own record
	if err := c.update(func(r *record) { own.Hosts = map[string]hostRecord{h.Name: r.Hosts[h.Name]} }); err != nil {
		return err
	}
	if err := own.teardown(ctx); err != nil {
		return err
	}
	return errors.Join(os.RemoveAll(h.dir), c.update(func(r *record) { delete(r.Hosts, h.Name) }))
}

// SetMishap decides what goes wrong with the next machines of a name. NoMishap also lets a silent machine answer.
func (c *Cloud) SetMishap(ctx context.Context, name string, mishap Mishap) error {
	if mishap != NoMishap && mishap != Fails && mishap != Silent {
		return fmt.Errorf("unknown mishap %q", mishap)
	}
	h := c.Machine(name)
	c.busy.Lock()
	defer c.busy.Unlock()
	c.mishaps[name] = mishap
	if h == nil || mishap != NoMishap {
		return nil
	}
	if err := h.Restore(ctx); err != nil {
		return err
	}
	_, err := command(ctx, "ip", "neighbour", "flush", "to", h.Addr(), "dev", c.bridge)
	return err
}

// Machine returns the host of the machine with this name, or nil.
func (c *Cloud) Machine(name string) *Host {
	c.busy.Lock()
	defer c.busy.Unlock()
	for _, m := range c.machines {
		if m.name == name {
			return m.host
		}
	}
	return nil
}

// Created returns how many machines of each name have been created, including those that are gone.
func (c *Cloud) Created() map[string]int {
	c.busy.Lock()
	defer c.busy.Unlock()
	return maps.Clone(c.created)
}
