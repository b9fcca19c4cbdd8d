package terminal

import (
	"io"
	"strings"

	"github.com/tidwall/gjson"
)

// Outputs prints the outputs of an apply, which are in the form of "tofu output -json".
func (t Tables) Outputs(w io.Writer, doc []byte) error {
	if t.FoldOutputs {
		doc = ownOutputs(doc)
	}
	_, err := w.Write(doc)
	return err
}

// ownOutputs returns the values of the outputs that circuits define, as a JSON object with an output on
// each line. It is empty if there are none.
func ownOutputs(doc []byte) []byte {
	var all []string
	gjson.ParseBytes(doc).ForEach(func(name, out gjson.Result) bool {
		value := `"(sensitive)"`
		if out.Get("value").Exists() {
			value = out.Get("value|@ugly").Raw
		}
		if name.Str != "nodes" && name.Str != "machines" { // the tables and machines.json have these
			all = append(all, name.Raw+": "+value)
		}
		return true
	})
	if len(all) == 0 {
		return nil
	}
	return []byte("{" + strings.Join(all, ",\n ") + "}\n")
}
