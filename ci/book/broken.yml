# The manual's configuration with one page, which has a broken link. Building it must fail.
INHERIT: mkdocs.yml
docs_dir: broken
site_dir: ../../target/book/broken
nav: [index.md]
