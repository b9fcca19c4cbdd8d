package steps

import (
	"fmt"
	"strings"
	"testing"
)

func TestEmptySecretIsRefused(t *testing.T) {
	for _, kind := range Types() {
		for _, a := range kind.Attributes {
			var blank any = " \n"
			if a.Type == StringMap {
				blank = map[string]string{"TOKEN": ""}
			}
			if problems := fmt.Sprint(kind.Check(Values{a.Name: blank})); strings.HasSuffix(a.Name, "_wo") != strings.Contains(problems, "a secret must") {
				t.Errorf("%s with an empty %s: %s", kind.Name, a.Name, problems)
			}
		}
	}
}
