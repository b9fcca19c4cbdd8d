// Package provider is the OpenTofu provider of the host steps. Each type of package steps becomes a resource
// conn3x_TYPE, with the state layout and the revisions of Conn3x (spec 000 and 001).
//
// protocol.go answers the calls of OpenTofu: it checks a configuration (schema.go), plans (plan.go), applies
// (apply.go), reads (read.go) and imports (import.go). The plan only reads steps that the refresh could
// not read. What a step does on its host is in package steps.
//
// The state is not trusted: what a refresh or a removal may do is limited by what the configuration names and by the
// receipts on the host (configured.go and allow.go), and upgrade.go checks its values.
// state.go reads the steps of a state, so that each host is read in one round trip.
//
// A Server serves the provider to the OpenTofu processes of tf-hosts. ServePlugin serves it to an OpenTofu that
// started this program as a plugin, which Install puts where OpenTofu finds it. Both use a Runtime: one connection
// for each host and login.
//
//	server, err := provider.NewServer(provider.NewRuntime(provider.RuntimeConfig{KnownHosts: file}))
//	defer server.Close()
//	serving, err := server.Start(ctx)
//	defer serving.Stop()
//	env = append(env, serving.Env)
package provider
