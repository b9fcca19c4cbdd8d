package language

import (
	"fmt"
	"slices"
	"strings"

	"github.com/hashicorp/hcl/v2/hclsyntax"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// rolloutSettings returns the arguments of a circuit that become its Rollout.
func rolloutSettings() []string { return []string{"strategy", "batch_size", "max_failures"} }

// rollout reads the rolloutSettings of a circuit whose steps were read.
func (p *parser) rollout(f *File, c *Circuit, attributes hclsyntax.Attributes) {
	text := map[string]string{}
	for _, name := range rolloutSettings() {
		a := attributes[name]
		if a == nil {
			continue
		}
		e := f.expr(a.Expr)
		if !e.Known() {
			p.problem(a.Expr.Range(), "to choose it for one run, use apply --"+strings.ReplaceAll(name, "_", "-"), "%s must be a constant", name)
			return
		}
		text[name] = fmt.Sprint(e.Value)
	}
	r := &c.Rollout
	r.Strategy, r.BatchSize, r.MaxFailures = text["strategy"], tfhosts.Amount(text["batch_size"]), tfhosts.Amount(text["max_failures"])
	if a := attributes["strategy"]; a != nil && r.Strategy != tfhosts.Lockstep && r.Strategy != tfhosts.PerHost {
		p.problem(a.Expr.Range(), "", "strategy must be %q or %q", tfhosts.Lockstep, tfhosts.PerHost)
		return
	}
	if a := attributes["batch_size"]; a != nil {
		switch err := r.BatchSize.Check(1); {
		case err != nil:
			p.problem(a.Expr.Range(), `batch_size = "20%"`, "batch_size %v", err)
		case r.Strategy != tfhosts.PerHost:
			p.problem(a.NameRange, `add strategy = "per_host"`, "batch_size needs independent hosts")
		}
	}
	if a := attributes["max_failures"]; a != nil {
		if err := r.MaxFailures.Check(0); err != nil {
			p.problem(a.Expr.Range(), "max_failures = 1", "max_failures %v", err)
		} else if attributes["batch_size"] == nil {
			p.problem(a.NameRange, "add batch_size, or remove it", "max_failures needs batches")
		}
	}
}

// AwaitsEverywhere returns how many of the first steps must have finished on all hosts before step i starts, even if the hosts
// are independent. These are the steps up to one that it has in depends_on, or whose result it reads from another host.
func (c *Circuit) AwaitsEverywhere(i int) (n int) {
	for j, earlier := range c.Steps[:i] {
		address := c.Address(earlier)
		dependsOn := slices.ContainsFunc(c.Steps[i].DependsOn, func(d Dependency) bool {
			return d.Step == earlier.Name && (d.Circuit == "" || d.Circuit == c.Name) || strings.HasPrefix(d.Value.Src+"[", address+"[")
		})
		reads := slices.ContainsFunc(c.Steps[i].expressions(), func(e Expr) bool {
			return slices.ContainsFunc(e.Refs, func(r Ref) bool { return strings.HasPrefix(strings.Join(r.Names, ".")+".", address+".") }) &&
				!strings.Contains(e.Src, "each.key") && !strings.Contains(e.Src, "host.key")
		})
		if dependsOn || reads {
			n = j + 1
		}
	}
	return n
}
