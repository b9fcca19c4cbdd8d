// Package rotation lets the large test matrices run a quarter of their cells. .ci/run chooses the quarter from the day of the commit.
package rotation

import (
	"os"
	"strconv"
)

// IsDue reports whether the cell with an index runs. All do, unless TF_HOSTS_TEST_QUARTER is 0, 1, 2 or 3.
func IsDue(index int) bool {
	quarter, err := strconv.Atoi(os.Getenv("TF_HOSTS_TEST_QUARTER"))
	return err != nil || index%4 == quarter%4
}

// Due returns those of some cells that run. There must be at least four, so that each run has one.
func Due[T any](cells []T) (due []T) {
	for i, cell := range cells {
		if IsDue(i) {
			due = append(due, cell)
		}
	}
	return due
}
