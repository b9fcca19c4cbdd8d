package tfhosts

import (
	"encoding/json"
	"io"
)

// WriteJSON writes a value as JSON. It does not escape the characters <, > and &, as encoding/json does for HTML. With an
// empty indent, the value is on one line.
func WriteJSON(w io.Writer, v any, indent string) error {
	e := json.NewEncoder(w)
	e.SetEscapeHTML(false)
	e.SetIndent("", indent)
	return e.Encode(v)
}
