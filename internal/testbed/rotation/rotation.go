// Package rotation lets the large test matrices run a quarter of their cells. .ci/run chooses the quarter from the day of the commit.
package rotation

import (
	"os"
	"strconv"
)

// IsDue reports whether the cell with an index runs. All do, unless TF_HOSTS_TEST_QUARTER is 0, 1, 2 or 3.
func IsDue(index int) bool { return hasTurn(index, 4) }

// Due returns those of some cells that run. Fewer than four take turns, so that each run has one.
func Due[T any](cells []T) (due []T) {
	for i, cell := range cells {
		if hasTurn(i, min(len(cells), 4)) {
			due = append(due, cell)
		}
	}
	return due
}

func hasTurn(index, turns int) bool {
	quarter, err := strconv.Atoi(os.Getenv("TF_HOSTS_TEST_QUARTER"))
	return err != nil || index%turns == quarter%turns
}
