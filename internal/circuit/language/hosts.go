package language

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/hashicorp/hcl/v2/hclsyntax"
	"github.com/zclconf/go-cty/cty"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func (p *parser) hosts(f *File, c *Circuit, e hclsyntax.Expression) {
	c.Hosts = f.expr(e)
	p.refuseNames(c.Hosts, "hosts", "host", "item", "each")
	object, ok := e.(*hclsyntax.ObjectConsExpr)
	if !ok {
		if c.Hosts.Known() {
			p.problem(e.Range(), `hosts = { web1 = "203.0.113.10" }`, "hosts must be an object with the names and addresses of hosts")
		}
		return
	}
	c.Known = true
	seen := map[string]bool{}
	for _, item := range object.Items {
		key, ok := literalText(item.KeyExpr)
		if !ok {
			c.Known = false // a computed key
			continue
		}
		r := item.KeyExpr.Range()
		switch {
		case key == "":
			p.problem(r, "", "the name of a host must not be empty")
		case strings.Contains(key, "/"):
			p.problem(r, fmt.Sprintf("use %q", strings.ReplaceAll(key, "/", "-")), `the name of a host must not contain "/"`)
		case seen[key]:
			p.problem(r, "", "duplicate host %q", key)
		}
		seen[key] = true
		host := HostKey{Key: key, Range: rangeOf(r)}
		p.host(f, &host, item.ValueExpr)
		c.HostKeys = append(c.HostKeys, host)
	}
}

// isSettingOfNodes reports whether a key of a host would silently lack the effect that it has for a node. A host can also have values of the user,
// so a key that the file reads is fine.
func isSettingOfNodes(f *File, key string) bool {
	isRead := bytes.Contains(f.Text, []byte("."+key)) || bytes.Contains(f.Text, []byte(`"`+key+`"`))
	return tfhosts.CircuitWay(key) != "" && !isRead
}

// host checks the value of a host.
func (p *parser) host(f *File, h *HostKey, e hclsyntax.Expression) {
	object, ok := e.(*hclsyntax.ObjectConsExpr)
	if !ok {
		if !canEvaluate(e) {
			h.Opaque = true
			return
		}
		v, diags := e.Value(nil)
		switch {
		case diags.HasErrors():
			h.Opaque = true
		case v.IsNull() || v.Type() != cty.String:
			p.problem(e.Range(), `"203.0.113.10", or { address = "203.0.113.10", port = 2222 }`, "host %q must be an address or an object", h.Key)
		case v.AsString() == "":
			p.problem(e.Range(), "", "host %q has an empty address", h.Key)
		default:
			h.Address = v.AsString()
		}
		return
	}
	h.Settings = []string{}
	for _, item := range object.Items {
		name, ok := literalText(item.KeyExpr)
		if !ok {
			h.Opaque = true
			continue
		}
		if name == "address" {
			h.Address, _ = literalText(item.ValueExpr)
		}
		if name == NodeSetting {
			h.Node, _ = literalText(item.ValueExpr)
			h.NodeRange = rangeOf(item.ValueExpr.Range())
		} else if isSettingOfNodes(f, name) {
			p.problem(item.KeyExpr.Range(), tfhosts.CircuitWay(name), "host %q: %s is a setting of nodes", h.Key, name)
		} else if !slices.Contains(HostSettings(), name) && slices.Contains(SSHSettings(), name) {
			p.problem(item.KeyExpr.Range(), "set it there; it can depend on host.key", "host %q: %s is a setting of the ssh block", h.Key, name)
			continue
		}
		if slices.Contains(h.Settings, name) {
			p.problem(item.KeyExpr.Range(), "", "host %q: duplicate setting %s", h.Key, name)
		}
		h.Settings = append(h.Settings, name)
	}
	address, node := slices.Contains(h.Settings, "address"), slices.Contains(h.Settings, NodeSetting)
	switch {
	case address && node:
		p.at(h.NodeRange, "remove one of them", "host %q has both a node and an address", h.Key)
	case !h.Opaque && !address && !node:
		p.problem(e.Range(), `address = "203.0.113.10"`, "host %q has no address", h.Key)
	}
}

func (p *parser) ssh(f *File, b *hclsyntax.Block) []Argument {
	p.noLabels(b)
	for _, inner := range b.Body.Blocks {
		p.problem(inner.TypeRange, "", "an ssh block cannot contain other blocks")
	}
	var args []Argument
	for _, a := range inOrder(b.Body.Attributes) {
		if a.Name == "host" {
			p.problem(a.NameRange, "write the address in hosts", "the ssh block of a circuit cannot contain host")
			continue
		}
		if !slices.Contains(SSHSettings(), a.Name) {
			p.problem(a.NameRange, cmp.Or(tfhosts.CircuitWay(a.Name), near(a.Name, SSHSettings())), "unknown setting %q in an ssh block", a.Name)
		}
		arg := Argument{Name: a.Name, Range: rangeOf(a.NameRange), Value: f.expr(a.Expr)}
		p.refuseNames(arg.Value, "an ssh block", "item")
		args = append(args, arg)
	}
	return args
}
