package tfhosts

import "strings"

// Verb is a verb of the command line that runs OpenTofu.
type Verb struct {
	// Name is the verb on the command line and in TF_VERB.
	Name string
	// Tofu has the arguments of the OpenTofu command.
	Tofu []string
	// Writes means that the verb can change the state. It locks the working directory.
	Writes bool
	// NeedsNodes means that OpenTofu evaluates the variable "nodes", so the identity of each
	// node must be known.
	NeedsNodes bool
	// Addresses is how many of the first arguments are resource addresses. Users can write the
	// name of a node instead. -1 means all arguments.
	Addresses int
	// Operands are the arguments of the verb, for the help.
	Operands string
	// Selects means that the verb has the flag --on.
	Selects bool
	// Short describes the verb in a line.
	Short string
}

// Verbs returns all verbs in the order of the documentation.
func Verbs() []Verb {
	return []Verb{
		{Name: "apply", Tofu: []string{"apply"}, Operands: "[PLAN-FILE]", NeedsNodes: true, Writes: true, Selects: true, Short: "deploy what has changed"},
		{Name: "plan", Tofu: []string{"plan"}, NeedsNodes: true, Selects: true, Short: "show what apply would do"},
		{Name: "destroy", Tofu: []string{"destroy"}, NeedsNodes: true, Writes: true, Selects: true, Short: "remove nodes from the state; their hosts keep running"},
		{Name: "refresh", Tofu: []string{"refresh"}, NeedsNodes: true, Writes: true, Selects: true, Short: "update the state to match the real resources"},
		{Name: "output", Tofu: []string{"output"}, Operands: "[NAME]", Short: "print the outputs"},
		{Name: "show", Tofu: []string{"show"}, Operands: "[PLAN-FILE]", Short: "print the state or a saved plan"},
		{Name: "validate", Tofu: []string{"validate"}, Short: "check the OpenTofu configuration that tf-hosts generates"},
		{Name: "graph", Tofu: []string{"graph"}, Short: "print the dependency graph in DOT format"},
		{Name: "import", Tofu: []string{"import"}, Operands: "ADDRESS ID", NeedsNodes: true, Writes: true, Addresses: 1, Short: "add an existing object to the state"},
		{Name: "taint", Tofu: []string{"taint"}, Operands: "NODE", Writes: true, Addresses: 1, Short: "mark a node, so that the next apply deploys it again"},
		{Name: "untaint", Tofu: []string{"untaint"}, Operands: "NODE", Writes: true, Addresses: 1, Short: "remove the mark that taint has set"},
		{Name: "force-unlock", Tofu: []string{"force-unlock"}, Operands: "LOCK-ID", Writes: true, Short: "release a lock by its ID"},
		{Name: "state-list", Tofu: []string{"state", "list"}, Operands: "[NODE...]", Addresses: -1, Short: "list the resources in the state"},
		{Name: "state-show", Tofu: []string{"state", "show"}, Operands: "NODE", Addresses: 1, Short: "print one resource of the state"},
		{Name: "state-rm", Tofu: []string{"state", "rm"}, Operands: "NODE...", Writes: true, Addresses: -1, Short: "remove nodes from the state; their hosts keep running"},
		{Name: "state-mv", Tofu: []string{"state", "mv"}, Operands: "FROM TO", Writes: true, Addresses: 2, Short: "rename a resource in the state"},
		{Name: "state-pull", Tofu: []string{"state", "pull"}, Short: "print the state"},
		{Name: "state-push", Tofu: []string{"state", "push"}, Operands: "FILE", Writes: true, Short: "replace the state with a file"},
		{Name: "forget", Tofu: []string{"state", "rm"}, Operands: "HOST...", Writes: true, Short: "remove a dead host from the state, without connecting to it"},
		{Name: "drift", Tofu: []string{"plan", "-refresh-only"}, NeedsNodes: true, Short: "show what has changed since the last apply"},
	}
}

// Command returns the verb as people type it, such as "state list".
func (v Verb) Command() string { return strings.Replace(v.Name, "state-", "state ", 1) }

// LookupVerb returns the verb with this name.
func LookupVerb(name string) (Verb, bool) {
	for _, v := range Verbs() {
		if v.Name == name {
			return v, true
		}
	}
	return Verb{}, false
}

// NodeAddress returns the OpenTofu address of a node.
func NodeAddress(name string) string {
	return `terraform_data.nixos["` + name + `"]`
}

// NodeOf returns the name of a node, given its name or its OpenTofu address.
func NodeOf(argument string) string {
	if name, ok := strings.CutPrefix(argument, `terraform_data.nixos["`); ok {
		return strings.TrimSuffix(name, `"]`)
	}
	return argument
}
