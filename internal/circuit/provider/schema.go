package provider

import (
	"github.com/hashicorp/terraform-plugin-go/tfprotov6"
	"github.com/hashicorp/terraform-plugin-go/tftypes"

	"fediversity.eu/tf-hosts/internal/circuit/steps"
)

// Attributes that the provider adds to those of a step.
const (
	attrID       = "id"
	attrRevision = "revision"
	attrSSH      = "ssh"
)

const (
	docID       = "Identifies what the step manages. It consists of the address of the host, with the port if it is set and not 22, and the target."
	docRevision = "A random value that changes whenever an apply has changed something on the host for this step. Use it as a trigger."
)

// schemaOf returns the schema of a resource. OpenTofu fills in no defaults: plan sets all of them.
func schemaOf(t *steps.Type) *tfprotov6.Schema {
	return schemaWithSSH(t, []*tfprotov6.SchemaAttribute{
		{Name: attrID, Type: tftypes.String, Computed: true, Description: docID},
		{Name: attrRevision, Type: tftypes.String, Computed: true, Description: docRevision},
		{Name: attrOnlyIf, Type: tftypes.Bool, Optional: true, WriteOnly: true, Description: docOnlyIf},
		{Name: attrSkipped, Type: tftypes.Bool, Computed: true, Description: docSkipped},
	})
}

// schemaWithSSH returns a schema with these attributes, those of a type, and the ssh block.
func schemaWithSSH(t *steps.Type, attributes []*tfprotov6.SchemaAttribute) *tfprotov6.Schema {
	return schemaWith(t.Doc, append(attributes, blockOf(t).Attributes...),
		&tfprotov6.SchemaNestedBlock{TypeName: attrSSH, Nesting: tfprotov6.SchemaNestedBlockNestingModeSingle, Block: blockOf(sshBlock())})
}

// blockOf returns a block with the attributes of a type.
func blockOf(t *steps.Type) *tfprotov6.SchemaBlock {
	block := &tfprotov6.SchemaBlock{Description: t.Doc}
	for _, a := range t.Attributes {
		_, wire := typesOf(a.Type)
		optional := !a.Required && !a.Computed
		block.Attributes = append(block.Attributes, &tfprotov6.SchemaAttribute{
			Name: a.Name, Type: wire, Description: a.Doc, WriteOnly: a.WriteOnly, Sensitive: a.Sensitive,
			Required: a.Required, Optional: optional, Computed: a.Computed || optional && a.Default != nil,
		})
	}
	return block
}

func schemaWith(doc string, attributes []*tfprotov6.SchemaAttribute, blocks ...*tfprotov6.SchemaNestedBlock) *tfprotov6.Schema {
	return &tfprotov6.Schema{Block: &tfprotov6.SchemaBlock{Description: doc, Attributes: attributes, BlockTypes: blocks}}
}

// Arguments of the provider: the logins that a refresh, a removal and an import can use, because OpenTofu
// evaluates the ssh block of a resource only later. tf-hosts sets the second one, so that users can set the
// first.
const (
	attrLogins   = "logins"
	attrCircuits = "circuits"
	attrChecks   = "checks" // of one login
)

const (
	docLogins = "Logins for hosts: a list of objects with the arguments of an ssh block. You need this argument if an ssh block gets its host from for_each or a variable, " +
		"and to remove the last steps from a host that needs a sudo password. A refresh runs the checks of steps on such a host only if its login repeats them in the list checks: { unless = … } for a command, with its environment, run_as and working_dir, " +
		"{ command = … } or { url = … } for a wait_for, and { repo = … } for git, with its ref and key_file."
	docCircuits = "Logins for the hosts of circuits. tf-hosts sets this argument."
	docLate     = "Logins and checks that depend on a data source or a resource, because the provider block cannot use these. Add the data source to depends_on of the resources on these hosts. For circuits, tf-hosts does that."
)

// lateSchema is the schema of the data source conn3x_logins.
func lateSchema() *tfprotov6.Schema {
	return schemaWith(docLate, []*tfprotov6.SchemaAttribute{
		{Name: attrLogins, Type: tftypes.DynamicPseudoType, Optional: true, Description: "The same as logins of the provider. It is not stored in the state."},
	})
}

func providerSchema() *tfprotov6.Schema {
	return schemaWith("Steps on any Linux host over SSH. Each resource has its own ssh block.", []*tfprotov6.SchemaAttribute{
		{Name: attrCircuits, Type: tftypes.DynamicPseudoType, Optional: true, Description: docCircuits},
		{Name: attrLogins, Type: tftypes.DynamicPseudoType, Optional: true, Description: docLogins},
	})
}

// validate checks the arguments and the ssh block of a resource. Unknown values are accepted.
func (r *resource) validate(config object) diagnostics {
	l, args, diags := r.check(config)
	if !diags.failed() {
		r.hosts.Logins.nameLogin(l)
		r.hosts.configured.addStep(l, r.kind, args)
	}
	return diags
}

// refuseWriteOnly returns an error for each write-only argument, for an OpenTofu that would store them.
func (r *resource) refuseWriteOnly(config object) (diags diagnostics) {
	for _, a := range r.kind.Attributes {
		if a.WriteOnly && !config.isNull(a.Name) {
			diags.fail(a.Name, "Write-only arguments need OpenTofu 1.11 or newer.", a.Name)
		}
	}
	return diags
}

// check returns the login and the arguments of a configuration, or errors.
func (r *resource) check(config object) (l login, args steps.Values, diags diagnostics) {
	for _, name := range []string{attrID, attrRevision, attrSkipped} {
		if !config.isNull(name) {
			diags.fail(name, "is computed and cannot be set", name)
		}
	}
	l, err := readLogin(config)
	if err != nil {
		diags.fail("reading the ssh block", err.Error(), attrSSH)
		return l, nil, diags
	}
	if !config.isUnknown(attrSSH) {
		for _, p := range r.hosts.configured.checkLogin(l) {
			diags.fail("ssh."+p.attribute, p.reason, attrSSH, p.attribute)
		}
	}
	if args, err = config.values(r.kind); err != nil {
		diags.fail("reading the arguments", err.Error())
		return l, nil, diags
	}
	return l, args, append(diags, r.wrongArguments(args)...)
}

// wrongArguments returns an error for each argument that is not valid.
func (r *resource) wrongArguments(args steps.Values) (diags diagnostics) {
	for _, e := range r.kind.Check(args) {
		if _, ok := r.kind.Attribute(e.Attribute); ok {
			diags.fail(e.Attribute, e.Reason, e.Attribute)
		} else {
			diags.fail("arguments of "+steps.ResourcePrefix+r.kind.Name, e.Error())
		}
	}
	return diags
}
