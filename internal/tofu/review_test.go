package tofu

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	tfjson "github.com/hashicorp/terraform-json"
)

func TestPlanAgainstTheReviewedOne(t *testing.T) {
	// plan has one resource: ACTIONS BEFORE AFTER [UNKNOWN].
	plan := func(change string) *Planned {
		var p tfjson.Plan
		if f := strings.Fields(change + " {}"); change != "" {
			text := fmt.Sprintf(`[{"address": "x", "mode": "managed", "change": {"actions": ["%s"], "before": %s, "after": %s, "after_unknown": %s}}]`,
				strings.ReplaceAll(f[0], ",", `","`), f[1], f[2], f[3])
			if err := json.Unmarshal([]byte(text), &p.ResourceChanges); err != nil {
				t.Fatal(err)
			}
		}
		return &Planned{all: byAddress(&p)}
	}
	const update, partly = `update {"v":4} {"v":5}`, `create null {"m":{"a":1},"l":["k",null]} {"m":{"b":true},"l":[false,true]}`
	for name, row := range map[string]struct {
		reviewed, now string
		beyond, omits bool
	}{
		"the same":                  {update, update, false, false},
		"from another value":        {update, `update {"v":6} {"v":5}`, true, false},
		"to another value":          {update, `update {"v":4} {"v":6}`, true, false},
		"to an unknown value":       {update, `update {"v":4} {} {"v":true}`, true, false},
		"replaced instead":          {update, `delete,create {"v":4} {"v":5}`, true, false},
		"only updated":              {`delete,create {"v":4} {} {"v":true}`, update, false, false},
		"destroyed first":           {`create,delete {"v":4} {"v":5}`, `delete,create {"v":4} {"v":5}`, true, false},
		"was unchanged":             {`no-op {"v":4} {"v":4}`, `delete {"v":4} null`, true, false},
		"was not in the plan":       {``, update, true, false},
		"parts became known":        {partly, `create null {"m":{"a":1,"b":2},"l":["a","k"]}`, false, false},
		"a known key differs":       {partly, `create null {"m":{"a":9,"b":2},"l":["a","k"]}`, true, false},
		"one more key":              {partly, `create null {"m":{"a":1,"b":2,"c":3},"l":["a","k"]}`, true, false},
		"a known element differs":   {partly, `create null {"m":{"a":1,"b":2},"l":["a","b"]}`, true, false},
		"one more element":          {partly, `create null {"m":{"a":1,"b":2},"l":["a","b","k"]}`, true, false},
		"done by somebody else":     {update, `no-op {"v":5} {"v":5}`, false, false},
		"destroyed by someone else": {`delete {"v":4} null`, ``, false, false},
		"left as it is":             {update, `no-op {"v":4} {"v":4}`, false, true},
		"not replaced":              {`delete,create {"id":1} {} {"id":true}`, `no-op {"id":1} {"id":1}`, false, true},
		"not created":               {partly, ``, false, true},
	} {
		reviewed, now := plan(row.reviewed), plan(row.now)
		if beyond, omits := len(now.Beyond(reviewed)) > 0, len(now.Omits(reviewed)) > 0; beyond != row.beyond || omits != row.omits {
			t.Errorf("%s: beyond %v and omits %v, want %v and %v", name, beyond, omits, row.beyond, row.omits)
		}
	}
}
