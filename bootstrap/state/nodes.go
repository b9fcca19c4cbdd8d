package state

import (
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"

	"github.com/tidwall/gjson"
	"github.com/tidwall/sjson"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Node is a node as a state records it.
type Node struct {
	// Triggers has the fields that were triggers of the last deploy.
	Triggers tfhosts.Node
	// Tainted is set if that deploy failed, so that the host may run something else.
	Tainted bool
	// HasFailed is set if the taint is from a failure on the host, and not from an error such as a host that was down.
	HasFailed bool
}

// failedID is the ID of the tainted resource of such a node. The next apply replaces it.
const failedID = "failed"

// ErrEncrypted is returned for a state that only OpenTofu can read.
var ErrEncrypted = errors.New("the state is encrypted")

// Nodes returns the nodes in a state. An absent state has none.
func Nodes(state []byte) (map[string]Node, error) {
	nodes := map[string]Node{}
	if len(state) == 0 {
		return nodes, nil
	}
	if !json.Valid(state) {
		return nil, errors.New("the state is not valid JSON")
	}
	root := gjson.ParseBytes(state)
	if root.Get("encrypted_data").Exists() {
		return nil, ErrEncrypted
	}
	for _, r := range root.Get(`resources.#(type=="terraform_data")#`).Array() {
		if r.Get("name").Str != "nixos" || r.Get("module").Exists() {
			continue
		}
		for _, i := range r.Get("instances").Array() {
			if i.Get("deposed").Exists() {
				continue
			}
			triggers, _ := tfhosts.FromTriggers(i.Get("attributes.triggers_replace.value").Value())
			isTainted := i.Get("status").Str == "tainted"
			nodes[i.Get("index_key").Str] = Node{Triggers: triggers, Tainted: isTainted, HasFailed: isTainted && i.Get("attributes.id").Str == failedID}
		}
	}
	return nodes, nil
}

// Endpoint returns the address and port of the sshd of a node. The port can be the only difference
// between two test machines.
func Endpoint(n tfhosts.Node) string {
	port := "22"
	options, _ := n.Options() // the setup was checked, and a state without options has port 22
	for _, o := range options {
		if key, value, _ := strings.Cut(o, "="); strings.EqualFold(strings.TrimSpace(key), "port") {
			port = strings.TrimSpace(value)
		}
	}
	return net.JoinHostPort(n.Host, port)
}

// AfterFailure returns a readable state with the next serial. The failed nodes are tainted and marked, and the stopped ones are as in an earlier
// state, or missing if they were. It returns nil if the state has no nodes.
func AfterFailure(current, earlier []byte, failed, stopped []string) ([]byte, error) {
	at, now := nodeInstances(current)
	if at < 0 {
		return nil, nil
	}
	_, before := nodeInstances(earlier)
	var instances []string
	for _, instance := range now {
		switch name := instance.Get("index_key").Str; {
		case slices.Contains(stopped, name):
		case slices.Contains(failed, name):
			tainted, _ := sjson.Set(instance.Raw, "status", "tainted") // these paths are valid
			marked, _ := sjson.Set(tainted, "attributes.id", failedID)
			instances = append(instances, marked)
		default:
			instances = append(instances, instance.Raw)
		}
	}
	for _, instance := range before {
		if slices.Contains(stopped, instance.Get("index_key").Str) {
			instances = append(instances, instance.Raw)
		}
	}
	next, err := sjson.SetRawBytes(current, fmt.Sprintf("resources.%d.instances", at), []byte("["+strings.Join(instances, ",")+"]"))
	if err != nil {
		return nil, err
	}
	return sjson.SetBytes(next, "serial", gjson.GetBytes(current, "serial").Int()+1)
}

// nodeInstances returns the index of the resource of the nodes in a state, or -1, and its instances.
func nodeInstances(body []byte) (int, []gjson.Result) {
	for i, r := range gjson.GetBytes(body, "resources").Array() {
		if r.Get("[type,name,module]").Raw == `["terraform_data","nixos"]` {
			return i, r.Get("instances").Array()
		}
	}
	return -1, nil
}
