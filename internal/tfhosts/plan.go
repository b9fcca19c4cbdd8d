package tfhosts

// Plan is what the table of a plan shows.
type Plan struct {
	// Group is the group of nodes, with "tf-hosts all".
	Group string
	// Nodes are the nodes that change, and Unchanged the names of the others.
	Nodes     []PlannedNode
	Unchanged []string
	// ChangesOthers is set if resources besides the nodes change. Others counts those that are not steps.
	ChangesOthers bool
	Others        string
	// Actions has the action of each step and other resource that changes, by its address.
	Actions map[string]string
	// OnHost has the summary of each Preview, by address.
	OnHost map[string]string
	// IfEmpty replaces the table if no resource changes.
	IfEmpty Hint
	// Edits is empty unless the user has asked for them, because files can contain secrets.
	Edits []Edit
}

// Edit is how a text file differs in the new system of a node.
type Edit struct {
	Node, File string
	// Lines begin with "-" or "+". The last one may count the lines that are left out.
	Lines []string
}

// PlannedNode is a node that a plan deploys, or that leaves the state.
type PlannedNode struct {
	Name          string
	Leaves        bool
	Before, After Node
	// Local is set if its host is this machine.
	Local bool
	// Unknown is set if the address of After is not known yet.
	Unknown bool
	Diff    Diff
	// Unbuilt is set if the packages are unknown only because the plan has built nothing.
	Unbuilt  bool
	BuildErr error
	// Keys has a line for each key that changes or was not checked. With OnlyKeys, the system stays.
	Keys     []string
	OnlyKeys bool
	// Reboot is why the host reboots, such as "for: kernel", or "". With OnlyReboot, nothing else happens to it.
	Reboot     string
	OnlyReboot bool
	// Installs is set if the disks of the host are erased, unless it is an installed NixOS.
	Installs bool
	// Machine is what happens to its machine, such as "will be created", or "". With AfterMachines, nothing else is known yet.
	Machine string
	// LosesMachine: the plan destroys its machine.
	LosesMachine  bool
	AfterMachines bool
	// Returns is set in the plan of a rollback. Diff then has only the two systems.
	Returns bool
	// Skipped is set if its change stays pending, because the host does not answer.
	Skipped bool
}
