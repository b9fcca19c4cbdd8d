# The root module of the recorded setup.
