"""django-treebeard saves the node that it adds, but moves nodes and counts children with bulk updates."""

from treebeard.admin import TreeAdmin
from treebeard.forms import movenodeform_factory
from treebeard.mp_tree import MP_Node

from tests.ecosystem.project.case import Case, Row, load, post_admin


class Category(MP_Node, Row):
    pass


class CategoryAdmin(TreeAdmin):
    form = movenodeform_factory(Category)


def serialize(category):
    parent = category.get_parent()
    return {"depth": category.depth, "parent": parent and parent.pk}


def change_the_tree(step):
    def move(pk, target):
        load(Category, pk).move(load(Category, target), "last-child")

    root = step("add a root", Category.add_root)
    child = step("add a child", root.add_child)
    step("add a grandchild", child.add_child)
    step("add a sibling on the left", lambda: child.add_sibling("left"))
    step("move a branch", lambda: move(2, 4))
    position = {"treebeard_position": "first-child", "treebeard_ref_node": 1}
    step("add a child in the admin", lambda: post_admin(Category, "add", **position))
    step("move a leaf in the admin's form", lambda: post_admin(Category, "change", 3, **position))
    step("delete a branch", lambda: load(Category, 4).delete())
    step("load_bulk()", lambda: Category.load_bulk([{"data": {}, "children": [{"data": {}}]}]))


CASES = [
    Case(
        Category,
        serialize,
        [change_the_tree],
        create=Category.add_root,
        admin=CategoryAdmin,
        needs_primary=True,
        form={"treebeard_position": "first-child"},
    )
]
