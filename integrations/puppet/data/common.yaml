---
lookup_options:
  baton::token:
    convert_to: Sensitive
