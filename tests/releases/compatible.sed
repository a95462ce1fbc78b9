# Changes to the lines of the releases' api.txt that break no program, such as a type that was renamed with an alias.
# Each rule turns a released line into the current one, and has a comment that says why programs still compile:
#
#   s/outbox_core::OldName/outbox_core::NewName/
