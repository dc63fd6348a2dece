# The manual as a site with search, which .ci/docs builds. The menu comes from the tables of docs/README.md.
site_name: Quoring
site_dir: target/site
strict: true
hooks: [.ci/docs_hook.py]

theme:
  name: mkdocs
  navigation_depth: 3
  # The theme would load highlight.js from the internet. Pygments colours the code during the build instead.
  highlightjs: false

plugins:
  - search:
      # A search for `workers` must find `/cluster/workers`, and `S3` is a word.
      separator: '[\s\-/=?(),]+'
      min_search_length: 2

markdown_extensions:
  - pymdownx.highlight:
      noclasses: true
  # The standard extension finds no fence inside a list.
  - pymdownx.superfences
  # GitHub lets a backslash escape `<` too.
  - pymdownx.escapeall
  - sane_lists

# The site's name links to the first page, and the decisions have an index of their own.
not_in_nav: |
  /README.md
  /internals/decisions/0*.md

# A warning fails the strict build.
validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn
