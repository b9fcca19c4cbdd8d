resource "conn3x_command" "schema" {
  command = "psql --file=/srv/app/schema.sql app"
  unless  = "psql --command='select 1 from users limit 1' app"
  run_as  = "postgres"
  timeout = "2m"

  ssh {
    host   = "203.0.113.10"
    user   = "deploy"
    become = true
  }
}
